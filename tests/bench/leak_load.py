"""The load of the search for leaks: runs, changing jobs, API requests, reconnects and mDNS announcements."""

from __future__ import annotations

import asyncio
import uuid

import psutil
from failed import Failed

from meshcron.net.discovery import Discovery
from tests.integration.agent.event_stream import follow
from tests.integration.agent.real_agent import wait_for

SCHEDULED_JOBS = 3
MANUAL_RUNS = 12
EPHEMERAL_JOBS = 13
"""Over a quarter of all runs, so that the cluster's memory of 10,000 deleted jobs is full in the first half."""

WAIT_SECONDS = 120

READS = """
    /v1/ /v1/jobs?recent=5 /v1/members /v1/executions/manual /v1/history /v1/audit /v1/upcoming /metrics
    /ui/ /ui/jobs /ui/jobs/manual /ui/machines /ui/history
""".split()


class Load:
    """Drives the two `measured` agents of a cluster. Its third agent runs no job, and only comes and goes."""

    def __init__(self, cluster, receiver):
        self._cluster = cluster
        self._receiver = receiver
        *self.measured, self._visitor = cluster.agents
        self._starts = cluster.directory / "starts"
        self._steps = 0

    @property
    def runs(self):
        """How many commands have really run. Each appends a byte to a file."""
        return self._starts.stat().st_size

    def _job(self, name, exit_code=0, **fields):
        command = f"printf x >>'{self._starts}'; echo {name} in step {self._steps}; exit {exit_code}"
        common = {"schedule": "@manually", "tags": {"role": "web:1"}, "history": {"runs": 5}}
        return {"name": name, "command": command, **common, **fields}

    def begin(self):
        self._starts.touch()
        agent = self.measured[0]
        agent.call("POST", "/v1/notify", {"name": "hook", "to": f"{self._receiver.url}/alert"})
        request = {"url": f"{self._receiver.url}/job", "method": "POST"}
        for job in (
            self._job("manual"),
            self._job("parent", lock="disk"),
            self._job("child", parent_jobs=["parent"], lock="disk"),
            self._job("request", schedule="@every 5s", command="", executor="http", executor_config=request),
        ):
            agent.call("POST", "/v1/jobs", job)

    def step(self, sample):
        """Send one batch of requests to one of the agents, call `sample`, and wait for the runs."""
        self._steps += 1
        agent = self.measured[self._steps % 2]
        temporary = f"temporary-{self._steps}"
        with follow(agent):
            agent.call("POST", "/v1/jobs", self._job("unreliable", exit_code=self._steps % 3))
            for number in range(SCHEDULED_JOBS):
                agent.call("POST", "/v1/jobs", self._job(f"scheduled-{number}", schedule="@every 1s"))
            agent.call("POST", "/v1/jobs", self._job(temporary, schedule=f"{self._steps % 60} 3 29 2 *"))
            for number in range(EPHEMERAL_JOBS):
                agent.call("POST", "/v1/jobs?runoncreate", self._job(f"once-{self._steps}-{number}", ephemeral=True))
            for name in "parent", "unreliable", *["manual"] * MANUAL_RUNS:
                self._start(agent, name)
            last_run = self._start(agent, temporary)
            sample()
            result = f"/v1/runs/{last_run}/result?wait=5"
            wait_for(lambda: agent.call("GET", result)["over"], "the last run of a batch", WAIT_SECONDS)
        self._request(agent, "GET", READS[self._steps % len(READS)])
        self._request(agent, "GET", f"/v1/jobs/unknown-{self._steps}", status=404)
        agent.call("DELETE", f"/v1/jobs/{temporary}")

    def _start(self, agent, name):
        response = self._request(agent, "POST", f"/v1/jobs/{name}", {"Idempotency-Key": str(uuid.uuid4())})
        return response.headers["X-Meshcron-Run"]

    def _request(self, agent, method, path, headers=None, status=200):
        response = agent.client(method, path, None, headers)
        if response.status != status:
            raise Failed(f"{method} {path} returned {response.status}: {response.body[:200]}")
        return response

    def restart_the_visitor(self):
        """It returns with other ports and another mDNS name, and leaves its previous announcement behind."""
        self._visitor.kill()
        self._cluster.heal(seconds=WAIT_SECONDS)

    def announce_a_stranger(self):
        """An agent of another cluster appears by mDNS, and withdraws."""

        async def announce():
            name = uuid.uuid4().hex
            discovery = Discovery(
                fingerprint=name[:16], node_id=name, incarnation=1, gate_port=9, addresses=["127.0.0.1"], found=print
            )
            await discovery.start()
            await discovery.close()

        asyncio.run(announce())

    def reconnect(self):
        """Freeze the standby until the leader closes a connection between the two."""
        leader = self._cluster.leader
        [standby] = [agent for agent in self.measured if agent is not leader]
        between = _connections(leader) & _connections(standby)
        if not between:
            raise Failed("the two agents have no connection")
        standby.pause()
        wait_for(lambda: between - _connections(leader), "the end of a connection", WAIT_SECONDS)
        self._cluster.heal(seconds=WAIT_SECONDS)


def _connections(agent):
    sockets = psutil.Process(agent.process.pid).net_connections("tcp")
    return {frozenset((one.laddr.port, one.raddr.port)) for one in sockets if one.status == psutil.CONN_ESTABLISHED}
