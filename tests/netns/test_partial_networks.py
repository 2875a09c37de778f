"""Real agents on networks where some connections are blocked."""

from __future__ import annotations

import time

import pytest

from tests.checker import horizon_seconds
from tests.integration.agent.real_agent import wait_for
from tests.netns.everywhere import Everywhere
from tests.netns.firewalls import add_closed
from tests.netns.machines import formed
from tests.netns.network import both_ways
from tests.released.releases import R_AF91F863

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


def test_a_closed_worker_of_version_0_6_stays_offline_and_gets_a_record(tmp_path):
    """That version has no fallback. It keeps sending its address to the leader, which must not count as a heartbeat."""
    with formed("closed", tmp_path, 1, AGENT) as lan:
        leader = lan.leader()
        worker = add_closed(lan, "w", "10.77.0.9")
        worker.module = "meshcron"
        worker.build = R_AF91F863.unpack_sources(tmp_path / "release")
        worker.launch("--voter", "never")
        wait_for(lambda: "machine is offline" in leader.log, "the failure", 60)
        (shown,) = (one for one in leader.ask("GET", "/v1/members").json if one["Name"] == "w")
        assert (shown["statusText"], shown["version"]) == ("failed", "")  # the version comes with a heartbeat
        assert leader.ask("POST", "/v1/jobs", JOB).status == 201
        assert results(leader) == {"a": "success", "w": "skipped"}
