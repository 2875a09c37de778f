"""`run --day` and `--only-failed` on a real agent. The jobs' own files show what has run."""

from __future__ import annotations

import json
import re
import shlex
from itertools import pairwise

import pytest

from tests.integration.agent.conftest import agent
from tests.integration.agent.real_agent import ROOT, wait_for
from tests.integration.cli.agent_cli import cli

__all__ = ["agent", "cli"]

pytestmark = pytest.mark.slow

DAYS = ["2025-01-01", "2025-01-02", "2025-01-03"]
GAPS = ("run", "export", "--day", f"{DAYS[0]}..{DAYS[-1]}", "--only-failed", "--yes")


def test_a_day_has_all_times_of_its_logical_date(agent, cli):
    def times(name, day):
        return json.loads(cli("run", name, "--day", day, "--dry-run", "--json").stdout)

    agent.add("hourly", schedule="0 * * * *", timezone="America/New_York", disabled=True)
    assert [len(times("hourly", day)) for day in ("2025-03-09", "2025-03-10", "2025-11-02")] == [23, 24, 25]
    agent.add("midnight", schedule="TZ=America/Havana 0 0 * * *", disabled=True)  # its clocks change at midnight
    assert [len(times("midnight", day)) for day in ("2025-03-08", "2025-03-09", "2025-11-01")] == [1, 1, 1]
    agent.add("late", schedule="30 23 * * *", jitter="1h", disabled=True)
    june = times("late", "2025-06-01..2025-06-30")
    assert [one["logical_time"] for one in june] == [f"2025-06-{day:02}T23:30:00+00:00" for day in range(1, 31)]
    assert any(one["at"][:10] != one["logical_time"][:10] for one in june)


def test_only_failed_does_not_succeed_until_each_job_has_processed_each_day_once(agent, cli, tmp_path):
    """The first day has succeeded only as a dry run, and the child of the second day has failed."""
    broken = tmp_path / "broken"
    log = f'test -n "$DRY_RUN" || echo $MESHCRON_LOGICAL_DATE >>{tmp_path}/$MESHCRON_JOB'
    agent.add("export", log, "30 23 * * *", timezone="America/New_York", jitter="1h", disabled=True)
    inherits = {"parameters": ["DRY_RUN"], "inherit_parameters": True}
    agent.add("load", f"test ! -e {broken} || exit 7; {log}", parent_jobs=["export"], **inherits)
    cli("run", "export", "--day", DAYS[0], "--env", "DRY_RUN=1", "--yes")
    assert "(0 of 1)" in cli("run", "export", "--day", DAYS[0], "--env", "DRY_RUN=1", "--only-failed").stdout
    broken.touch()
    cli("run", "export", "--day", DAYS[1], "--yes", code=7)
    broken.unlink()

    [repeat] = re.findall(r"partly done\. Run: meshcron (.*)", cli(*GAPS, code=1).stdout)
    cli(*shlex.split(repeat), "--wait")
    assert cli(*GAPS).stdout.count("already succeeded") == 3
    assert [sorted((tmp_path / job).read_text().split()) for job in ("export", "load")] == [DAYS, DAYS]


def test_only_failed_starts_nothing_once_a_success_may_have_been_pruned(agent, cli):
    agent.add("export", schedule="@daily", disabled=True, history={"runs": 3})
    assert "will be pruned" in cli("run", "export", "--day", "2025-01-01..2025-01-14", "--yes").stdout
    wait_for(lambda: len(agent.executions("export")) == 3, "the pruning")
    for _ in ("with the same limit", "with a higher limit"):
        assert "the history no longer covers" in cli(*GAPS, code=3).stderr
        agent.call("PATCH", "/v1/jobs/export", {"history": {"runs": 1000}})
    assert len(agent.executions("export")) == 3


def test_the_recipe_of_the_manual_passes_the_logical_date_and_fails_without_one(agent, cli, tmp_path):
    command = re.search(r"'(export-orders .*)'", (ROOT / "docs/reruns.md").read_text())[1]
    command = command.replace("export-orders", "echo")
    agent.add("export", f"{command} >{tmp_path}/day", "0 3 * * *", timezone="Europe/Berlin", disabled=True)
    agent.add("unset", f"unset MESHCRON_LOGICAL_DATE; {command}")
    cli("run", "export", "--day", DAYS[0], "--yes")
    assert (tmp_path / "day").read_text() == f"--day {DAYS[0]}\n"
    cli("run", "unset", "--wait", code=2)


def test_the_printed_commands_run_a_child_of_two_parents_once_for_each_day(agent, cli, tmp_path):
    log = f"echo $MESHCRON_LOGICAL_DATE >>{tmp_path}/$MESHCRON_JOB"
    agent.add("export", log, "0 2 * * *", disabled=True)
    agent.add("sync", log, "30 2 * * *", jitter="10m", disabled=True)
    agent.add("report", log, parent_jobs=["export", "sync"])
    for command in re.findall(r"partly done\. Run: meshcron (.*)", cli(*GAPS, code=1).stdout):
        cli(*shlex.split(command))
    assert cli(*GAPS).stdout.count("already succeeded") == 3
    assert [(tmp_path / job).read_text().split() for job in ("export", "sync", "report")] == [DAYS] * 3


def test_a_night_whose_second_parent_was_repaired_after_midnight_has_already_succeeded(agent, cli, tmp_path):
    log = f"echo $MESHCRON_LOGICAL_DATE >>{tmp_path}/$MESHCRON_JOB"
    agent.add("export", log, "30 23 * * *", disabled=True)
    agent.add("sync", log, "30 0 * * *", disabled=True)
    agent.add("report", log, parent_jobs=["export", "sync"])
    cli("run", "export", "--day", DAYS[0], "--yes")
    cli("run", "sync", "--day", DAYS[1], "--yes")
    for parent, day in ("export", DAYS[0]), ("sync", DAYS[1]):
        assert "already succeeded" in cli("run", parent, "--day", day, "--only-failed", "--yes").stdout
    assert [(tmp_path / job).read_text().split() for job in ("export", "report")] == [DAYS[:1], DAYS[1:2]]


@pytest.mark.parametrize("sync_time", ["0 0", "30 0"])
@pytest.mark.parametrize("how", ["--again", "--as-of"])
def test_the_repeat_of_a_child_for_one_night_does_not_count_for_the_next(agent, cli, tmp_path, sync_time, how):
    def states():
        query = f"since={DAYS[0]}T12:00:00Z&until={DAYS[2]}T12:00:00Z"
        return [[time["state"] for time in agent.call("GET", f"/v1/jobs/{job}/times?{query}")] for job in parents]

    parents = "export", "sync"
    agent.add("export", schedule="0 23 * * *", disabled=True)
    agent.add("sync", schedule=f"{sync_time} * * *", disabled=True)
    agent.add("report", f"test -e {tmp_path}/repaired", parent_jobs=parents)
    for evening, morning in pairwise(DAYS):
        cli("run", "export", "--day", evening, "--yes")
        cli("run", "sync", "--day", morning, "--yes", code=1)
    (tmp_path / "repaired").touch()
    first_night = min(agent.executions("report"), key=lambda execution: execution["logical_time"])
    cli("run", "report", how, first_night["run_id"] if how == "--again" else DAYS[1], "--wait")
    assert states() == [["done", "partial"], ["done", "partial"]]


def test_a_period_does_not_resume_at_a_failed_child_of_two_parents(agent, cli):
    """The resumed command would repeat only one parent, and succeed without the child."""
    agent.add("export", schedule="0 2 * * *", disabled=True)
    agent.add("sync", schedule="30 2 * * *", disabled=True)
    agent.add("report", "false", parent_jobs=["export", "sync"])
    cli("run", "export", "--day", DAYS[0], "--yes")
    printed = cli("run", "sync", "--day", f"{DAYS[0]}..{DAYS[1]}", "--yes", code=1).stderr
    assert "repeat its failed job with --again" in printed
    assert f"To resume: meshcron run sync --since {DAYS[1]}T" in printed


def test_the_pairing_is_shown_but_is_no_part_of_the_definition(agent, cli):
    pairing = "Runs after sync (02:30), with dump of 02:00 that day"
    agent.add("dump", schedule="0 2 * * *")
    agent.add("sync", schedule="30 2 * * *")
    assert pairing in cli("add", "report", "--parent", "dump", "--parent", "sync", "--", "true").stderr
    assert pairing in cli("set", "report", "--retries", "1").stderr
    assert pairing in cli("show", "report").stdout
    assert pairing in agent.client("GET", "/ui/jobs/report").body.decode()
    assert "pairing" not in cli("export", "report").stdout + cli("ls", "--json").stdout
    posted = agent.client("POST", "/v1/jobs", agent.call("GET", "/v1/jobs/report"))
    assert (posted.status, "pairing" in str(posted.json)) == (201, False)
