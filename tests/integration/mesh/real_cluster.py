"""A cluster of real agents on loopback that a test can kill, pause or wipe, and `Watch`, which checks their ticks."""

from __future__ import annotations

import math
import os
import signal
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from meshcron.net.keys import SECRET_BYTES, ClusterKey
from tests.checker import (
    COMMAND,
    SECOND_US,
    Down,
    Findings,
    Job,
    Stalled,
    checked,
    horizon_seconds,
    never_stalled,
    now_us,
)
from tests.etcd import Etcd
from tests.integration.agent.real_agent import START_SECONDS, RealAgent, environment, meshcron, reserved_ports, wait_for
from tests.ledgers import EMBEDDED, ETCD

SHORT_TIMERS = "tests.short_timers"

FORM_SECONDS = 60.0
"""The timeout for forming a cluster. Three agents become voters within 15 s, even with the real timers."""

HEAL_SECONDS = 40.0

ETCD_MEMBERS = 3

RUNS_MAX = 100_000
"""The length of a job's history: enough for all runs that a test can start in an hour."""


class MeshAgent(RealAgent):
    """An agent of a cluster. It finds the others by mDNS on the loopback interface only."""

    def __init__(self, directory: Path, key_file: Path, *flags: str, etcd: Etcd | None = None) -> None:
        """With `etcd`, the agent gets the `ledger` setting unless it is a worker."""
        super().__init__(directory, *flags)
        self.etcd = etcd
        self._key_file = key_file
        self.name = directory.name
        self.module = SHORT_TIMERS

    def spawn(self, *flags: str, **variables: str) -> None:
        """Start the agent's process without waiting for it."""
        (self.directory / "agent.json").unlink(missing_ok=True)
        args = ["--name", self.name, "--data-dir", str(self.directory), "--key-file", str(self._key_file)]
        args += ["--bind", "127.0.0.1", "--mdns-interface", "127.0.0.1", *reserved_ports(), *self.flags, *flags]
        args += self.ledger_flags
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", self.module, "up", *args],
                env=environment(**variables),
                stdout=log,
                stderr=log,
            )

    def start(self, *flags: str, **variables: str) -> None:
        self.spawn(*flags, **variables)
        self.wait()

    def wait(self, seconds: float = START_SECONDS) -> None:
        """Wait until the agent is listening."""
        record = self.directory / "agent.json"
        wait_for(lambda: not self.running or record.exists(), f"the start of {self.name}", seconds)
        assert self.running, self.log

    def pause(self) -> None:
        """Freeze the agent with SIGSTOP. Its connections stay open."""
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    @property
    def is_replica(self) -> bool:
        """Whether the agent may hold the log and vote. A worker may not."""
        return "never" not in self.flags

    @property
    def ledger_flags(self) -> list[str]:
        return ["--ledger", self.etcd.url()] if self.etcd and self.is_replica else []

    @property
    def members(self) -> list[dict[str, Any]]:
        """The members, as this agent reports them."""
        found: list[dict[str, Any]] = self.call("GET", "/v1/members")
        return found

    @property
    def mesh(self) -> dict[str, Any]:
        """The `mesh` section of the agent's status, which describes its cluster and its role."""
        found: dict[str, Any] = self.call("GET", "/v1/")["mesh"]
        return found

    @property
    def leader_name(self) -> str:
        """The leader that this agent reports, or "" if it knows none or does not respond."""
        try:
            response = self.client("GET", "/v1/leader")
        except OSError:
            return ""
        return str(response.json["Name"]) if response.status == 200 else ""


class RealCluster:
    """Agents that share a cluster key."""

    def __init__(
        self,
        directory: Path,
        names: Sequence[str],
        key: ClusterKey | None = None,
        *,
        ledger: str = EMBEDDED,
        etcd_quota_bytes: int = 0,
    ) -> None:
        """Create an agent for each name, in a directory of that name. The last has role=db, and the others role=web. On
        the etcd ledger, an etcd runs from now until `close`."""
        directory.mkdir(exist_ok=True)
        self.etcd: Etcd | None = None
        if ledger == ETCD:
            self.etcd = Etcd(directory / "etcd", ETCD_MEMBERS, quota_bytes=etcd_quota_bytes).__enter__()
        self.directory = directory
        self.voters = 3
        """The number of voters to wait for, as last given to `start` or `heal`."""
        self.key = key or ClusterKey(os.urandom(SECRET_BYTES))
        self.key_file = directory / "cluster.key"
        self.key_file.touch(mode=0o600)
        self.key_file.write_text(self.key.text + "\n")
        roles = ["web"] * (len(names) - 1) + ["db"]
        self.agents = [
            MeshAgent(directory / name, self.key_file, "--tag", f"role={role}", etcd=self.etcd)
            for name, role in zip(names, roles, strict=True)
        ]

    def start(self, voters: int) -> None:
        """Start all agents at once, and wait until they form one cluster with `voters` voters."""
        for agent in self.agents:
            agent.spawn()
        for agent in self.agents:
            agent.wait()
        self.heal(voters, FORM_SECONDS)

    def heal(self, voters: int = 0, seconds: float = HEAL_SECONDS) -> None:
        """Resume or restart all agents, and wait for one cluster with a leader and `voters` voters (0 = as before)."""
        self.voters = voters or self.voters
        for agent in self.agents:
            if agent.running:
                agent.resume()
            else:
                agent.start()
        wait_for(lambda: self.is_one(self.voters), f"one cluster of {self.names}", seconds)

    def is_one(self, voters: int) -> bool:
        """Whether each agent reports the same members, all alive, one leader, and `voters` voters."""
        views = []
        for agent in self.agents:
            try:
                members = agent.members
            except OSError, AssertionError:
                return False
            alive = {one["id"] for one in members if one["statusText"] == "alive"}
            leaders = [one["Name"] for one in members if one["leader"]]
            views.append((alive, leaders, sum(one["voter"] for one in members), len(members)))
        alive, leaders, voting, count = views[0]
        right = len(alive) == count == len(self.agents) and len(leaders) == 1 and voting == voters
        return right and all(one == views[0] for one in views)

    @property
    def names(self) -> list[str]:
        return [agent.name for agent in self.agents]

    def __getitem__(self, name: str) -> MeshAgent:
        return next(agent for agent in self.agents if agent.name == name)

    @property
    def leader(self) -> MeshAgent:
        """The leader. Waits until all running agents agree on it."""
        running = [agent for agent in self.agents if agent.running]

        def agreed_name() -> str:
            names = {agent.leader_name for agent in running}
            return names.pop() if len(names) == 1 else ""

        return self[wait_for(agreed_name, "one leader")]

    @property
    def followers(self) -> list[MeshAgent]:
        """All agents except the leader."""
        leader = self.leader
        return [agent for agent in self.agents if agent is not leader]

    def remove_replaced(self, old_id: str, through: MeshAgent) -> None:
        """Remove a member whose name a new agent has taken, and heal. On etcd, the leader removes it by itself."""
        if not self.etcd:
            [name] = [one["Name"] for one in through.members if one["id"] == old_id]
            assert meshcron("members", "rm", name, MESHCRON_DATA_DIR=str(through.directory)).returncode == 0
        self.heal()

    def close(self) -> None:
        """Kill all agents, including paused ones, and etcd."""
        for agent in self.agents:
            if agent.process is not None and agent.running:
                agent.resume()
                agent.kill()
        if self.etcd:
            self.etcd.kill()


@contextmanager
def three_voters(
    directory: Path, *flags: str, module: str = SHORT_TIMERS, ledger: str = EMBEDDED, etcd_quota_bytes: int = 0
) -> Iterator[RealCluster]:
    """A formed cluster of `one`, `two` and `three`, which is killed when the block ends."""
    cluster = RealCluster(directory, ["one", "two", "three"], ledger=ledger, etcd_quota_bytes=etcd_quota_bytes)
    for agent in cluster.agents:
        agent.flags += flags
        agent.module = module
    try:
        cluster.start(voters=3)
        yield cluster
    finally:
        cluster.close()


def until_another_leads(cluster: RealCluster, old: str) -> None:
    """Wait until all other agents agree on a new leader, which then accepts writes.

    One follower is not enough: it names the leader, and is ready, before that leader has committed its first entry.
    """
    others = [agent for agent in cluster.agents if agent.name != old]
    wait_for(lambda: len(names := {one.leader_name for one in others}) == 1 and not names & {old, ""}, "a new leader")


class Watch:
    """Jobs that run every second, and a check that none of their ticks is missing or duplicated. `everywhere` runs on
    all agents, and `single` on one agent with role=web. Their runs may overlap."""

    def __init__(
        self,
        cluster: RealCluster,
        label: str,
        *,
        everywhere: bool = True,
        everywhere_seconds: int = 1,
        on_last: bool = False,
        then: str = "",
    ) -> None:
        """`on_last` adds a job on the last agent, which has role=db. `then` is shell code that each run executes after
        it has logged its start. `everywhere_seconds` is the interval of the job on all agents, and must divide 60."""
        self._cluster = cluster
        self._then = then
        self.file = cluster.directory / f"starts-{label}"
        self._tags = {Job(f"single-{label}", 1): {"role": "web:1"}}
        if everywhere:
            self._tags[Job(f"everywhere-{label}", frozenset(cluster.names), everywhere_seconds)] = {}
        if on_last:
            self._tags[Job(f"last-{label}", frozenset(cluster.names[-1:]))] = {"role": "db"}
        self._jobs = list(self._tags)
        self._read = 0
        self._ticks: defaultdict[str, set[str]] = defaultdict(set)
        self._down: list[Down] = []
        self._away: dict[str, int] = {}
        self.horizon_us = horizon_seconds(on_etcd=cluster.etcd is not None) * SECOND_US

    def begin(self) -> None:
        """Add the jobs, and wait until both run."""
        self.file.touch()
        for job in self._jobs:
            self._cluster.leader.add(
                job.name,
                COMMAND.format(file=self.file) + self._then,
                f"*/{job.interval_seconds} * * * * *",
                tags=self._tags[job],
                concurrency="allow",
                history={"runs": RUNS_MAX, "days": 1},
            )
        self.wait_for_more(2)

    def wait_for_more(self, seconds: int) -> None:
        """Wait until each job has started the ticks of `seconds` more seconds, on any agent."""
        wanted = {job.name: self._count(job) + math.ceil(seconds / job.interval_seconds) for job in self._jobs}
        wait_for(lambda: all(self._count(job) >= wanted[job.name] for job in self._jobs), "more starts", seconds + 30.0)

    def _count(self, job: Job) -> int:
        """Count the ticks that have started on any agent. Reads only new lines, because it is polled."""
        with self.file.open("rb") as starts:
            starts.seek(self._read)
            for line in starts:
                if not line.endswith(b"\n"):
                    break
                self._read += len(line)
                name, tick, _ = line.decode().split(maxsplit=2)
                self._ticks[name].add(tick)
        return len(self._ticks[job.name])

    def kill(self, agent: MeshAgent) -> None:
        """Kill the agent with -9, and tell the checker."""
        self.away(agent)
        agent.kill()

    def away(self, agent: MeshAgent) -> None:
        """Mark the agent as offline from now on, so that its executions may stay open, be lost, or be skipped."""
        self._away[agent.name] = now_us()

    def back(self, agent: MeshAgent) -> None:
        """Mark the agent as online again. Its ticks may still be missed for one more scheduling horizon."""
        self._down.append(Down(agent.name, self._away.pop(agent.name) - SECOND_US, now_us() + self.horizon_us))

    @contextmanager
    def without_a_majority(self) -> Iterator[None]:
        """Allow the ticks during this block to be recorded as missed. Such a record names no agent."""
        from_us = now_us()
        yield
        self._down.append(Down("", from_us, now_us()))

    @contextmanager
    def without_etcd(self) -> Iterator[None]:
        """Allow the ticks during this block not to run on any agent, but only if they are recorded as missed."""
        from_us = now_us()
        yield
        self._down += [Down(name, from_us, now_us(), only_missed=True) for name in ("", *self._cluster.names)]

    def end(self, stalled: Stalled = never_stalled, *, disable: bool = False) -> Findings:
        """Assert that no tick is missing or duplicated, and that all replicas report the same finished executions.
        Workers are left out, because their tokens see no jobs. Only a timed test may bound the lateness in the result.

        `disable` stops the jobs before the replicas are compared, so that a saturated machine can read a long history.
        """
        self._cluster.heal()
        for name in [*self._away]:
            self.back(self._cluster[name])
        self.wait_for_more(self.horizon_us // SECOND_US if self._down else 2)
        found = checked(self._jobs, self.file, self._cluster.leader.executions, self._down, stalled=stalled)
        print(found.line)
        assert found.clean, found.scenario()
        for job in self._jobs if disable else ():
            self._cluster.leader.call("POST", f"/v1/jobs/{job.name}/toggle")
        self._same_history_everywhere(int(time.time()) - self.horizon_us // SECOND_US)
        return found

    def remove(self) -> None:
        """Delete the watched jobs."""
        self._cluster.heal()
        for job in self._jobs:
            self._cluster.leader.call("DELETE", f"/v1/jobs/{job.name}")

    def _same_history_everywhere(self, until: int) -> None:
        def history(agent: MeshAgent) -> set[tuple[str, str]]:
            return {
                (one["id"], one["status"])
                for job in self._jobs
                for one in agent.executions(job.name)
                if int(one["id"][:10]) < until
            }

        def same() -> bool:
            first, *others = [history(agent) for agent in self._cluster.agents if agent.is_replica]
            return all(other == first for other in others)

        wait_for(same, "the same story everywhere")
