"""The plan of a period: --day, --only-failed, time zones, and what the plan says before its question."""

from __future__ import annotations

import json
from datetime import UTC, date, datetime

import pytest

from meshcron.cli.base.failures import Failure
from meshcron.cli.base.times import days
from meshcron.domain.env_digest import env_digest
from tests.unit.cli.conftest import Reply, make_execution, make_job, refused

DAYS = [f"2026-01-0{day}T03:00:00Z" for day in (1, 2, 3)]
START, TIMES = "/v1/jobs/export/run-as-of", "/v1/jobs/export/times"
SINCE = ("run", "export", "--since", "2026-01-01", "--utc")
GAPS = (*SINCE, "--only-failed", "--yes")
NEW_YORK = {"schedule": "30 23 * * *", "timezone": "America/New_York"}
WEDNESDAY = datetime(2026, 1, 7, 12, tzinfo=UTC)
REPEAT = {"job": "load", "run_id": "2-c1", "only_failed": True}


def time(at, state="gap", **more):
    repeats = [REPEAT] * (state == "partial")
    return {
        "at": at,
        "logical_time": at,
        "state": state,
        "succeeded": state in {"done", "partial"},
        "repeats": repeats,
        **more,
    }


def listings(agent, *states):
    """Each argument is one response, with the states of the last days. `STATE@TIME` sets `history_from`."""

    def one(at, text):
        state, _, history_from = text.partition("@")
        return time(at, state, **({"history_from": history_from} if history_from else {}))

    agent.will_respond(
        "GET", TIMES, *(Reply(200, [*map(one, DAYS[-len(s.split()) :], s.split(), strict=False)]) for s in states)
    )


def started(agent):
    return [one.body["time"] for one in agent.requests if one.method == "POST"]


@pytest.fixture(autouse=True)
def export(agent):
    agent.jobs["export"] = make_job("export", schedule="0 3 * * *")
    listings(agent, "gap gap gap")
    job = make_job("export", as_of="2026-01-01T00:00:00Z", backfill=True, **NEW_YORK)
    agent.will_respond("POST", START, Reply(200, job, {"X-Meshcron-Run": "r-backfill"}))
    chain = Reply(200, [make_execution("export", "1-one")], {"X-Meshcron-Over": "true"})
    agent.will_respond("GET", "/v1/runs/r-backfill/chain", chain)


@pytest.mark.parametrize(
    ("text", "first", "last"),
    [
        ("yesterday", 6, 6),
        ("Tuesday", 6, 6),
        ("wednesday", 7, 7),
        ("thursday..today", 1, 7),
        ("2026-01-02..monday", 2, 5),
    ],
)
def test_a_day_is_a_date_or_the_latest_of_that_name(text, first, last):
    assert days("--day", text, WEDNESDAY) == (date(2026, 1, first), date(2026, 1, last))


@pytest.mark.parametrize(
    "text", ["2d", "tuesday 03:00", "2026-02-30", "20260101", "monday..", "..", "today..today..today", "monday..friday"]
)
def test_anything_else_is_not_a_day(text):
    with pytest.raises(Failure, match="--day"):
        days("--day", text, WEDNESDAY)


def test_a_day_is_a_logical_date_in_the_jobs_zone(cli, agent):
    """Jitter has delayed the times of both days into the next one."""
    agent.jobs["export"] |= NEW_YORK | {"jitter": "1h0m0s"}
    logical = [time(f"2026-01-0{day + 1}T05:10:00Z", logical_time=f"2026-01-0{day}T23:30:00-05:00") for day in (1, 2)]
    agent.will_respond("GET", TIMES, Reply(200, logical))
    result = cli("run", "export", "--day", "2026-01-02", "--yes", "--utc")
    assert (result.exit_code, started(agent), result.stderr) == (0, ["2026-01-03T05:10:00Z"], "")
    period = {"since": ["2026-01-02T05:00:00Z"], "until": ["2026-01-03T05:59:59Z"]}
    assert [one.query for one in agent.requests if one.path == TIMES] == [period]


@pytest.mark.parametrize("day", ["0001-01-01", "9999-12-31", "2025-12-31"])
def test_a_day_without_a_time_is_an_error(cli, day):
    result = cli("run", "export", "--day", day, "--yes")
    assert (result.exit_code, f"has no past scheduled time on {day}" in result.stderr) == (3, True)


def test_only_failed_starts_the_gaps_and_names_a_partly_done_time(cli, agent):
    listings(agent, "done partial gap", "gap")
    result = cli(*GAPS)
    assert (result.exit_code, started(agent)) == (1, DAYS[2:])
    assert result.stdout == (
        '"export" will run for the gaps among these times (1 of 3):\n'
        "  2026-01-01 03:00:00Z  already succeeded\n"
        "  2026-01-02 03:00:00Z  partly done. Run: meshcron run load --again 2-c1 --only-failed\n"
        "  2026-01-03 03:00:00Z  gap\n"
        "[1/1] 2026-01-03 03:00:00Z, backfill: export succeeded\n"
    )


@pytest.mark.parametrize(("states", "code"), [("done done done", 0), ("done partial done", 1)])
def test_without_a_gap_nothing_needs_a_confirmation(cli, agent, states, code):
    listings(agent, states)
    result = cli(*SINCE, "--only-failed", "--json")
    assert (result.exit_code, started(agent), len(json.loads(result.stdout))) == (code, [], 3)


@pytest.mark.parametrize(
    ("planned", "now", "starts", "code"),
    [
        ("gap", "done", 0, 0),
        ("gap", "open", 0, 1),
        ("gap", "partial", 0, 1),
        ("open", "gap", 1, 0),
        pytest.param("gap", "gap@2026-01-04T00:00:00Z", 1, 0, id="old records were pruned"),
        pytest.param("gap", "gap@2999-01-01T00:00:00Z", 0, 3, id="new records were pruned"),
        pytest.param("open", "gap@2026-01-04T00:00:00Z", 0, 3, id="its own record was pruned"),
    ],
)
def test_only_failed_checks_a_time_again_before_its_start(cli, agent, planned, now, starts, code):
    listings(agent, f"done done {planned}", now)
    assert (cli(*GAPS).exit_code, len(started(agent))) == (code, starts)


@pytest.mark.parametrize(("field", "code"), [("time", 1), ("concurrency", 2)])
def test_only_failed_leaves_a_time_to_a_faster_request(cli, agent, field, code):
    listings(agent, "gap gap gap", "gap gap gap", "gap gap", "gap")
    agent.will_respond("POST", START, *[refused(409, "conflict", "another run", name=field)] * 3)
    result = cli(*GAPS)
    assert (result.exit_code, result.stdout.count("not started, still running")) == (code, 3 if field == "time" else 0)


@pytest.mark.parametrize(
    ("states", "earliest"),
    [("gap@2026-01-01T09:00:00Z gap gap", DAYS[1]), ("gap gap gap@2026-01-05T00:00:00Z", "2026-01-05T00:00:00Z")],
)
def test_only_failed_starts_nothing_if_the_history_does_not_cover_a_time(cli, agent, states, earliest):
    listings(agent, states)
    result = cli(*GAPS)
    assert (result.exit_code, started(agent)) == (3, [])
    assert result.stderr.endswith(f"The earliest usable time is --since {earliest}\n")


def test_the_resume_command_keeps_only_failed_and_no_url_has_a_variable(cli, agent):
    listings(agent, "gap gap gap", "gap gap gap")
    failed = make_execution("export", "1-one", status="failed", exit_code=7)
    agent.will_respond("GET", "/v1/runs/r-backfill/chain", Reply(200, [failed], {"X-Meshcron-Over": "true"}))
    result = cli(*GAPS, "--env", "A=1")
    resume = f"To resume: meshcron run export --since {DAYS[0]} --until {DAYS[2]} --env=A=1 --only-failed --yes\n"
    assert (result.exit_code, resume in result.stderr) == (7, True)
    assert "the job's status stays as it is" in result.stdout
    assert [one.query["env_sha256"] for one in agent.requests if one.path == TIMES] == [[env_digest({"A": "1"})]] * 2


def test_only_a_time_that_is_done_is_marked_as_succeeded(cli, agent):
    listings(agent, "done partial gap")
    assert ["already succeeded" in line for line in cli(*SINCE, "--dry-run").stdout.splitlines()[1:4]] == [1, 0, 0]


@pytest.mark.parametrize(("option", "code", "lines"), [((), 0, 3), (("--only-failed",), 5, 0)])
def test_a_viewer_gets_the_plan_for_variables_without_states(cli, agent, option, code, lines):
    forbidden = refused(403, "forbidden", "needs the role operator")
    agent.will_respond("GET", TIMES, forbidden, Reply(200, [time(at, "done") for at in DAYS]))
    result = cli(*SINCE, "--env", "A=1", "--dry-run", *option)
    assert (result.exit_code, result.stdout.count("  2026-01-0"), "already" in result.stdout) == (code, lines, False)


def test_the_plan_names_the_blackouts_and_calendars_of_children(cli, agent):
    agent.jobs["export"]["dependent_jobs"] = ["load"]
    agent.jobs["load"] = make_job("load", blackout=["Sat,Sun"], skip=["holidays"])
    assert cli(*SINCE, "--dry-run").stdout.splitlines()[4:-1] == [
        "Child jobs: load (blackout Sat,Sun; calendar holidays)",
        "For a child's blackout or calendar only today's date counts, not the date that it runs for.",
    ]


@pytest.mark.parametrize(("runs", "is_pruned"), [(8, False), (7, True)])
def test_the_plan_says_if_records_will_be_pruned(cli, agent, runs, is_pruned):
    agent.jobs["export"]["history"] = {"runs": runs, "days": 30}
    on_two_machines = [make_execution("export", name) for name in ("1-one", "1-two")]
    agent.will_respond("GET", "/v1/jobs/export/executions", Reply(200, on_two_machines, {"X-Total-Count": "2"}))
    assert ('Older records of "export" will be pruned' in cli(*SINCE, "--dry-run").stdout) == is_pruned


@pytest.mark.parametrize("period", ["--day 2026-01-01..2026-01-02", "--since 2026-01-01 --until 2026-01-02"])
def test_the_days_of_a_period_are_whole_days_in_the_jobs_zone(cli, agent, period):
    agent.jobs["export"] |= NEW_YORK
    result = cli("run", "export", *period.split(), "--utc", "--dry-run")
    bounds = [request.query for request in agent.requests if request.path == TIMES]
    assert bounds == [{"since": ["2026-01-01T05:00:00Z"], "until": ["2026-01-03T04:59:59Z"]}]
    assert "The job's time zone is America/New_York, where 2026-01-01 0" in result.output


@pytest.mark.parametrize(
    ("typed", "sent"), [("2026-01-01", "2026-01-01T05:00:00Z"), ("2026-01-01 03:00", "2026-01-01T03:00:00Z")]
)
def test_as_of_reads_a_day_in_the_jobs_zone_and_a_time_of_day_as_history_prints_it(cli, agent, typed, sent):
    agent.jobs["export"] |= NEW_YORK
    result = cli("run", "export", "--as-of", typed, "--utc")
    assert [request.body for request in agent.requests if request.path == START] == [{"time": sent}]
    assert "The job's time zone is America/New_York, where 2026-01-01 0" in result.output


@pytest.mark.parametrize("here", ["America/New_York"], indirect=True)
def test_the_zone_is_not_named_if_it_is_that_of_the_terminal(cli, agent, here):
    agent.jobs["export"] |= NEW_YORK
    assert "zone" not in cli("run", "export", "--since", "2026-01-01", "--dry-run").output


@pytest.mark.parametrize(
    ("state", "options", "code"),
    [
        ("done", ["--only-failed"], 0),
        ("partial", ["--only-failed"], 1),
        ("open", ["--only-failed"], 1),
        ("partial", [], 0),
    ],
)
def test_a_period_says_if_a_child_with_several_parents_has_not_followed(cli, agent, state, options, code):
    agent.jobs["export"]["dependent_jobs"] = ["report"]
    agent.jobs["report"] = make_job("report", parent_jobs=["export", "sync"])
    after = time(DAYS[0], state, repeats=[], missing=[{"job": "sync", "at": DAYS[0], "only_failed": True}])
    agent.will_respond("GET", TIMES, *[Reply(200, [time(DAYS[0])])] * (1 + len(options)), Reply(200, [after]))
    result = cli(*SINCE, *options, "--yes")
    command = f"Run: meshcron run sync --since {DAYS[0]} --until {DAYS[0]} --only-failed --yes\n"
    assert (result.exit_code, command in result.stdout) == (code, state == "partial")


def test_the_plan_warns_of_a_changed_schedule(cli, agent):
    agent.will_respond("GET", TIMES, Reply(200, [time(DAYS[0], rescheduled=True)]))
    assert "warning: the schedule has changed" in cli(*SINCE, "--only-failed", "--dry-run").stderr


@pytest.mark.parametrize("parents", [["export"], ["load"], ["load", "export"]])
def test_the_period_of_a_child_names_the_gaps_of_its_scheduled_ancestor(cli, agent, parents):
    agent.jobs["load"] = make_job("load", schedule="@manually", parent_jobs=["export"])
    agent.jobs["report"] = make_job("report", schedule="@manually", parent_jobs=parents)
    agent.will_respond("GET", "/v1/jobs/report/times", Reply(200, []))
    result = cli("run", "report", "--day", "tuesday")
    assert (result.exit_code, result.stderr.partition("its parents: ")[2]) == (
        3,
        "meshcron run export --day tuesday --only-failed\n",
    )
