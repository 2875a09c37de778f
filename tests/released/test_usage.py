"""Beside an agent of 0.3.0, the cluster stores no usage and no warning, and a machine can go back to that release."""

from __future__ import annotations

from contextlib import closing

import pytest

from meshcron.store.database import read_only
from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import until_there, wait_for
from tests.integration.agent.ticks import Ticks
from tests.integration.agent.usage import figures, finished, run
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster
from tests.released.releases import R_47544F77, OldAgent

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("release", [R_47544F77], indirect=True, ids=str)]

ON_NEW = {"tags": {"meshcron.host": "new"}}


@pytest.fixture
def cluster(request, tmp_path, old_build):
    """A current agent and an old one. The parameter names the leader, which is the only voter."""
    with closing(RealCluster(tmp_path / "mixed", ["veteran", "new"])) as real:
        real.agents[0] = OldAgent(real["veteran"].directory, real.key_file, old_build)
        real["new"].flags += ("--notify-local", "127.0.0.1")
        leader = real[request.param]
        leader.start()
        wait_for(lambda: leader.leader_name, "a cluster", FORM_SECONDS)
        real.heal(1, FORM_SECONDS)
        assert real.leader is leader
        yield real


def tables_with_usage(agent):
    """The tables of the agent's database in which a value names the field `usage`."""
    with closing(read_only(agent.directory / "database")) as database:
        tables = [name for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
        return {name for name in tables if '"usage"' in repr(database.execute(f'SELECT * FROM "{name}"').fetchall())}


def go_back(cluster, old_build):
    """Replace the current agent with the release, and start the other one if it is stopped."""
    assert cluster["new"].stop() == 0
    cluster.agents[1] = OldAgent(cluster["new"].directory, cluster.key_file, old_build)
    cluster.heal(1, FORM_SECONDS)
    for agent in cluster.agents:
        assert (list(agent.directory.glob("set-aside*")), "Traceback" in agent.log) == ([], False)


@pytest.mark.parametrize("cluster", ["new"], indirect=True)
def test_a_new_leader_stores_no_usage_refuses_warnings_and_can_go_back(cluster, release, old_build, tmp_path):
    new = cluster["new"]
    new.add("both")
    new.call("POST", "/v1/jobs/both/run")
    finished(new, "both", 2)
    ticks = Ticks(new, tmp_path / "ticks")
    ticks.begin(standalone=True, **ON_NEW)
    ticks.wait_for_reports()
    history = new.executions("both")
    assert [(one["status"], figures(one)) for one in history] == [("success", {})] * 2
    assert not any(map(figures, new.executions("tick")))

    for command in (
        ("set", "both", "--warning-code", 24),
        ("set", "both", "--notify", "on=warning"),
        ("notify", "add", "me", f"{new.url}/hook", "--on", "warning"),
    ):
        assert "upgrade veteran" in cli(*command, "--data-dir", new.directory, code=2)
    assert new.mesh["protocol"] <= release.protocol
    assert tables_with_usage(cluster["veteran"]) == set()
    assert tables_with_usage(new) <= {"seen", "standalone"}, "only its own results that await their commit"

    go_back(cluster, old_build)
    assert cluster["new"].executions("both") == history
    cluster["new"].add("again", **ON_NEW)
    assert run(cluster["new"], "again")["status"] == "success"


@pytest.mark.parametrize("cluster", ["veteran"], indirect=True)
def test_an_old_leader_takes_results_with_a_usage_also_after_their_machine_has_gone_back(cluster, old_build, tmp_path):
    leader, new = cluster["veteran"], cluster["new"]
    leader.add("plain", **ON_NEW)
    assert run(leader, "plain")["status"] == "success"
    assert figures(finished(new, "plain")) == {}
    cli("set", "plain", "--warning-code", 24, "--data-dir", new.directory, code=2)
    for agent in cluster.agents:
        monitor = ("router", "@daily", "--warning-code", 24, "--data-dir", agent.directory)
        assert "upgrade veteran" in cli("monitor", "add", *monitor, code=2)
    jobs = [{"name": "router", "schedule": "@daily", "executor": "monitor"}]
    jobs += [{"name": "sync", "schedule": "@daily", "command": "true", "warning_exit_codes": [24]}]
    assert new.client("POST", "/v1/apply", {"jobs": jobs}).status == 409
    assert leader.jobs() == ["plain"]

    ticks = Ticks(leader, tmp_path / "ticks")
    ticks.begin(standalone=True, **ON_NEW)
    ticks.wait_for_reports()
    leader.add("unreported", f"touch {tmp_path}/ready; {until_there(tmp_path / 'go')}; echo done", **ON_NEW)
    leader.call("POST", "/v1/jobs/unreported/run")
    wait_for((tmp_path / "ready").exists, "the start of the job")
    leader.kill()
    (tmp_path / "go").touch()
    wait_for(lambda: tables_with_usage(new) == {"seen", "standalone"}, "a result in the outbox and in the backlog")

    go_back(cluster, old_build)
    unreported = finished(leader, "unreported")
    assert (unreported["status"], unreported["output"]) == ("success", "done\n")
    ticks.wait_for_reports()
    assert tables_with_usage(leader) == set()
