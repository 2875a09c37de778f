"""Real agents on networks where some connections are blocked."""

from __future__ import annotations

import time

import pytest

from tests.checker import horizon_seconds
from tests.integration.agent.real_agent import wait_for
from tests.netns.everywhere import Everywhere
from tests.netns.machines import formed
from tests.netns.network import both_ways

pytestmark = [pytest.mark.netns, pytest.mark.usefixtures("networks_work")]

AGENT = "tests.short_timers"

JOB = {"name": "all", "schedule": "@manually", "command": "true"}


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


def test_11_both_branches_run_jobs_again_after_a_restart_of_the_hub(tmp_path, stalls):
    """The branches have the higher priority, so that one of them wins the election after the restart."""
    with formed("restart", tmp_path, 1, AGENT) as lan:
        hub = lan.leader()
        lan.network.cut(both_ways(("b", "c")))
        for name, address in (("b", "10.77.0.2"), ("c", "10.77.0.3")):
            lan.add(name, address, lan.key).launch("--priority", "200")
        wait_for(lambda: hub.mesh()["voters"] == 3, "three voters", 60)
        ticks = Everywhere(lan, "tick", tmp_path / "starts")
        ticks.begin()
        assert lan.leader() == hub

        ticks.away(*lan.machines)
        hub.stop()
        with stalls.at_most(30, "the return of both branches"):
            hub.launch()
            hub.wait()
            ticks.wait_until_together(time.time() + horizon_seconds(on_etcd=False), 60)
        ticks.back(*lan.machines)
        assert lan.leader() == hub
        ticks.check()
