"""Real agents on networks where some connections are blocked."""

from __future__ import annotations

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.netns.machines import formed
from tests.netns.network import both_ways, run

pytestmark = [pytest.mark.netns, pytest.mark.usefixtures("networks_work")]

AGENT = "tests.short_timers"

JOB = {"name": "all", "schedule": "@manually", "command": "true"}

CLOSED_PORTS = """
table inet closed {
    chain input {
        type filter hook input priority 0;
        tcp dport 8946-8948 drop
    }
}
"""


def results(machine):
    """Run the job, and return the status on each machine."""
    assert machine.ask("POST", "/v1/jobs/all?wait=20").status == 200
    return {one["node_name"]: one["status"] for one in machine.executions("all")}


def test_11_leadership_moves_from_a_branch_to_the_hub(tmp_path):
    with formed("hub", tmp_path, 3, AGENT) as lan:
        branch = lan.leader()
        hub, other = lan.others(branch)
        assert hub.ask("POST", "/v1/jobs", JOB).status == 201
        lan.network.cut(both_ways((branch.name, other.name)))
        wait_for(lambda: all(one.mesh()["leader"] == hub.name for one in lan.machines), "the transfer", 60)
        wait_for(lambda: hub.ask("GET", "/ready").status == 200, "the new leader")
        assert results(hub) == dict.fromkeys("abc", "success")
        wait_for(lambda: "no connection with each other" in str(hub.mesh()["warnings"]), "the warning")


def test_a_worker_that_accepts_no_connections_stays_offline_and_gets_a_record(tmp_path):
    """The worker keeps sending its address to the leader. That must not count as a heartbeat."""
    with formed("closed", tmp_path, 1, AGENT) as lan:
        leader, worker = lan.leader(), lan.add("w", "10.77.0.9", lan.key)
        run(*lan.network.inside("w"), "nft", "-f", "-", stdin=CLOSED_PORTS)
        worker.launch("--voter", "never")
        wait_for(lambda: "machine is offline" in leader.log, "the failure", 60)
        (shown,) = (one for one in leader.ask("GET", "/v1/members").json if one["Name"] == "w")
        assert (shown["statusText"], shown["version"]) == ("failed", "")  # the version comes with a heartbeat
        assert leader.ask("POST", "/v1/jobs", JOB).status == 201
        assert results(leader) == {"a": "success", "w": "skipped"}
