"""The times of a period and the chain of a run, on a real agent."""

from __future__ import annotations

import json
import shlex
from contextlib import nullcontext

import pytest

from meshcron.cli.runs import period
from tests.integration.agent.conftest import agent
from tests.integration.agent.real_agent import wait_for
from tests.integration.cli.agent_cli import cli

__all__ = ["agent", "cli"]

pytestmark = pytest.mark.slow


def test_the_times_follow_the_zone_and_the_exclusions_but_not_pauses(agent, cli, tmp_path):
    def times(name, since, until):
        listed = cli("run", name, "--since", since, "--until", until, "--utc", "--dry-run", "--json").stdout
        return [one["at"][5:16] for one in json.loads(listed)]

    agent.add("night", schedule="30 2 * * *", timezone="Europe/Berlin", disabled=True)
    assert times("night", "2025-03-29", "2025-03-31") == ["03-29T01:30", "03-30T01:00", "03-31T00:30"]
    assert times("night", "2025-10-25", "2025-10-27") == ["10-25T00:30", "10-26T00:30", "10-27T01:30"]

    (tmp_path / "days").write_text("2025-12-25\n")
    cli("calendar", "set", "holidays", str(tmp_path / "days"))
    agent.add("work", schedule="@daily", skip=["holidays"], blackout=["Sat 00:00-06:00"])
    cli("pause", "work")
    assert times("work", "2025-12-24", "2025-12-28") == ["12-24T00:00", "12-26T00:00", "12-28T00:00"]

    agent.add("often", schedule="* * * * *", disabled=True)
    assert len(times("often", "2025-01-01", "2025-01-01 16:39")) == 1000
    too_long = cli("run", "often", "--since", "2025-01-01", "--until", "2025-01-01 16:40", code=2)
    assert "more than 1,000" in too_long.stderr
    cli("run", "often", "--since", "2999-01-01", "--until", "2999-01-02", code=3)
    assert agent.client("GET", "/v1/jobs/often/times").status == 400


def test_a_grandchild_stops_the_period_and_the_printed_command_resumes_it(agent, cli, tmp_path):
    """The child with two parents lacks its other parent, which does not stop the period."""
    fixed, log = tmp_path / "fixed", tmp_path / "log"
    agent.add("export", schedule="@daily", disabled=True)
    cli("run", "export", "--wait")  # so all earlier times are backfills
    agent.add("other")
    agent.add("both", parent_jobs=["export", "other"])
    agent.add("load", parent_jobs=["export"])
    command = f"case $MESHCRON_SCHEDULED_AT in *-02T*) test -e {fixed} || exit 7; esac; echo $MESHCRON_SCHEDULED_AT"
    agent.add("report", f"{command} >>{log}", parent_jobs=["load"], retries=1, retry_delay="0s")

    stopped = cli("run", "export", "--since", "2025-01-01", "--until", "2025-01-03", "--utc", "--yes", code=7)
    assert "both (has several parents" in stopped.stdout
    fixed.touch()
    resumed = cli(*shlex.split(stopped.stderr.splitlines()[-2].removeprefix("To resume: meshcron ")), "--json")
    planned = [(one["succeeded"], one["state"]) for one in json.loads(resumed.stdout)]
    assert planned == [(True, "partial"), (False, "gap")]
    assert log.read_text().split() == [f"2025-01-0{day}T00:00:00Z" for day in (1, 2, 3)]

    failed = next(one for one in agent.executions("report") if one["status"] == "failed")
    cli("run", "report", "--again", failed["id"], "--wait")
    assert log.read_text().split()[3:] == ["2025-01-02T00:00:00Z"]


def test_a_period_does_not_succeed_if_pruning_hides_an_unfinished_grandchild(agent, cli, monkeypatch):
    def prune_load(progress):
        if "report running" in progress:
            [first] = agent.executions("load")
            for _ in range(12):
                cli("run", "load", "--wait")
            wait_for(lambda: all(one["id"] != first["id"] for one in agent.executions("load")), "the pruning")

    monkeypatch.setattr(period, "progress", lambda _: nullcontext(prune_load))
    agent.add("export", schedule="@daily", disabled=True)
    agent.add("load", parent_jobs=["export"], history={"runs": 1})
    agent.add("report", "sleep 120; false", parent_jobs=["load"], concurrency="forbid")
    stopped = cli("run", "export", "--since", "2025-01-01", "--until", "2025-01-01", "--utc", "--yes", code=3)
    assert 'the run of "load" was pruned' in stopped.stderr
    cli("kill", "report")


def test_a_chain_is_not_over_while_a_child_waits(agent, cli):
    def chain():
        response = agent.client("GET", f"/v1/runs/{run_id}/chain")
        return response.headers["X-Meshcron-Over"], [one["status"] for one in response.json]

    agent.add("export")
    agent.add("load", "false", parent_jobs=["export"], retries=1, retry_delay="10m")
    run_id = json.loads(cli("run", "export", "--json").stdout)["run_id"]
    wait_for(lambda: chain()[1] == ["success", "failed"], "the child's first attempt")
    assert chain()[0] == "false"
    cli("kill", "load")
    assert chain()[0] == "true"
