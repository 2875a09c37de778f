"""A cluster with more than `CROWD_MEMBERS` real agents, in which most connections have other timeouts."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from meshcron.domain.constants import OUTPUT_TAIL_BYTES
from meshcron.formats.api_constants import TAIL_OF
from meshcron.runtime.peers.mesh import CROWD_MEMBERS
from tests.integration.agent.real_agent import reserved_ports, wait_for
from tests.integration.mesh import small_crowd
from tests.integration.mesh.commands import cli
from tests.integration.mesh.real_cluster import SHORT_TIMERS, MeshAgent, RealCluster
from tests.unit.api.api_client import HttpResponse

pytestmark = pytest.mark.slow

WAIT_SECONDS = 120.0
"""The timeout of each wait. On a busy machine, 17 interpreters need much of it to start."""


@pytest.fixture(
    params=[
        pytest.param((small_crowd.__name__, small_crowd.CROWD_MEMBERS), id="lower threshold"),
        # In the timed lane, because so many agents would starve those of other tests.
        pytest.param((SHORT_TIMERS, CROWD_MEMBERS), id="real", marks=[pytest.mark.nightly, pytest.mark.timed]),
    ]
)
def room(directory: Path, request: pytest.FixtureRequest) -> Iterator[RealCluster]:
    """A server, and the fewest workers of a large cluster. They use `--join`, which takes less CPU time than mDNS."""
    module, workers = request.param
    cluster = RealCluster(directory, ["server", *(f"pc{number:02}" for number in range(1, workers + 1))])
    server, *pcs = cluster.agents
    for agent in cluster.agents:
        agent.module = module
        agent.flags += ("--no-mdns", *reserved_ports())
    gate_port = server.flags[server.flags.index("--gate-port") + 1]
    for pc in pcs:
        pc.flags += ("--voter", "never", "--join", f"127.0.0.1:{gate_port}")
    try:
        start(cluster, cluster.agents)
        yield cluster
    finally:
        cluster.close()


def start(cluster: RealCluster, agents: list[MeshAgent]) -> None:
    """Start agents together, and wait until the cluster is complete."""
    for agent in agents:
        agent.spawn()
    for agent in agents:
        agent.wait(WAIT_SECONDS)
    for agent in cluster.agents:  # cheaper than polling all agents at once
        wait_for(lambda: agent.leader_name, f"the join of {agent.name}", WAIT_SECONDS)  # noqa: B023 - called at once
    wait_for(lambda: cluster.is_one(voters=1), "one cluster", WAIT_SECONDS)


def request(agent: MeshAgent, token: str, method: str, path: str, body: object = None) -> HttpResponse:
    """Repeat a request until it succeeds. On a busy machine, a forwarded request may time out."""

    def attempt() -> HttpResponse | None:
        with suppress(TimeoutError):
            response = agent.client(method, path, body, {"Authorization": f"Bearer {token}"})
            assert response.status in {200, 201, 503}, response
            if response.status != 503 and TAIL_OF not in response.headers:
                return response
        return None

    return wait_for(attempt, f"{method} {path} through {agent.name}", WAIT_SECONDS)


def doctor(agent: MeshAgent) -> dict[str, str] | None:
    """Return the message of each check that has passed, or None if the doctor finds a problem.

    On a busy machine, a handshake may time out.
    """
    findings = json.loads(cli(agent, "doctor --json").stdout)["findings"]
    if problems := [one["message"] for one in findings if one["status"] == "problem"]:
        print(agent.name, problems)
        return None
    return {one["check"]: one["message"] for one in findings if one["status"] == "ok"}


def test_forwarded_requests_outputs_and_the_doctor_work_in_a_large_cluster(
    room: RealCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A connection keeps the timeouts that it began with, so the server and a worker are first restarted in the full
    cluster. The output is too long for the record of its execution, so only its machine has all of it."""
    server, *pcs = room.agents
    for agent in (server, pcs[0]):
        agent.kill()
    start(room, [server, pcs[0]])
    token = request(server, server.token, "POST", "/v1/tokens", {"name": "teacher", "role": "admin"}).json["token"]

    for pc in pcs:
        request(pc, token, "POST", "/v1/jobs", {"name": pc.name, "schedule": "@manually", "command": "true"})
    assert server.jobs() == [pc.name for pc in pcs]

    command = f'echo "$MESHCRON_AGENT"; head -c {OUTPUT_TAIL_BYTES} /dev/zero | tr "\\0" x'
    request(server, token, "POST", "/v1/jobs", {"name": "update", "schedule": "@manually", "command": command})
    server.call("POST", "/v1/jobs/update/run")

    def results() -> list[tuple[str, str]]:
        return sorted((one["node_name"], one["status"]) for one in server.executions("update"))

    wait_for(lambda: results() == sorted((name, "success") for name in room.names), "all runs", WAIT_SECONDS)
    ids = {one["node_name"]: one["id"] for one in server.executions("update")}
    for reader, writer in zip(room.agents, [*pcs, server], strict=True):
        output = request(reader, token, "GET", f"/v1/executions/update/{ids[writer.name]}/output").body
        assert output == f"{writer.name}\n".encode() + b"x" * OUTPUT_TAIL_BYTES

    monkeypatch.setenv("MESHCRON_NO_MDNS", "true")
    all_open = f"all ports are open to and from {len(pcs)} other machines"
    wait_for(lambda: (doctor(server) or {}).get("ports") == all_open, "the doctor on the server", WAIT_SECONDS)
    for pc in (pcs[0], pcs[-1]):  # a worker cannot check the connections from other workers
        passed = wait_for(partial(doctor, pc), f"the doctor on {pc.name}", WAIT_SECONDS)
        assert passed["quorum"].startswith(f"{len(pcs) + 1} of {len(pcs) + 1} machines online, the leader is server")
