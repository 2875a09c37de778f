"""`run` for past times: --again, --as-of and --since."""

from __future__ import annotations

import json
import shlex
from types import SimpleNamespace

import pytest

from meshcron.cli.base import client
from meshcron.cli.runs import period
from tests.unit.cli.conftest import Reply, make_execution, make_job, refused

RUNS = ["r0-backfill", "r1-backfill", "r2"]
DAYS = [f"2026-01-0{day}T03:00:00Z" for day in (1, 2, 3)]
START, TIMES = "/v1/jobs/export/run-as-of", "/v1/jobs/export/times"
SINCE = ("run", "export", "--since", "2026-01-01", "--utc")
PLAN = """\
"export" will run for each of these times (3):
  2026-01-01 03:00:00Z  already succeeded; runs again
  2026-01-02 03:00:00Z
  2026-01-03 03:00:00Z
Child jobs: upload
"""


def chain(*children, over=True):
    """A successful run of `export`, and the attempts of its child."""
    found = [make_execution("upload", "2-one", run_id="child", **more) for more in children]
    return Reply(200, [make_execution("export", "1-one"), *found], {"X-Meshcron-Over": str(over).lower()})


def starts(agent):
    return [one for one in agent.requests if one.method == "POST"]


@pytest.fixture(autouse=True)
def three_days(agent, monkeypatch):
    for module in (period, client):
        monkeypatch.setattr(module, "RETRY_SECONDS", 0)
    agent.jobs["export"] = make_job("export", dependent_jobs=["upload", "off"])
    agent.jobs |= {"upload": make_job("upload"), "off": make_job("off", disabled=True)}
    times = [{"at": at, "logical_time": at, "state": "done" if at == DAYS[0] else "gap"} for at in DAYS]
    agent.will_respond("GET", TIMES, Reply(200, times))
    agent.will_respond("POST", START)
    for number, at in enumerate(DAYS):
        job = make_job("export", as_of=at, backfill=at != DAYS[-1], warnings=["careful"])
        agent.scripted["POST", START].append(Reply(200, job, {"X-Meshcron-Run": RUNS[number]}))
        agent.will_respond("GET", f"/v1/runs/{RUNS[number]}/chain", chain({"status": "running"}, over=False), chain({}))


def test_each_time_starts_when_the_chain_of_the_previous_one_is_over(cli, agent):
    result = cli(*SINCE, "--yes")
    assert (result.exit_code, result.stderr) == (0, "warning: careful\n")
    assert result.stdout == PLAN + (
        "[1/3] 2026-01-01 03:00:00Z, backfill: export succeeded, upload succeeded\n"
        "[2/3] 2026-01-02 03:00:00Z, backfill: export succeeded, upload succeeded\n"
        "[3/3] 2026-01-03 03:00:00Z: export succeeded, upload succeeded\n"
    )
    assert [one.body for one in starts(agent)] == [{"time": at} for at in DAYS]


@pytest.mark.parametrize(("more", "code"), [((), 2), (("--dry-run",), 0), (("--dry-run", "--yes"), 0)])
def test_nothing_starts_in_a_dry_run_or_without_confirmation(cli, agent, more, code):
    result = cli(*SINCE, *more, input="y\n")
    assert (result.exit_code, result.stdout[: len(PLAN)], starts(agent)) == (code, PLAN, [])


@pytest.mark.parametrize(("answer", "code", "count"), [("y\n", 0, 3), ("\n", 130, 0)])
def test_a_terminal_is_asked(cli, agent, monkeypatch, answer, code, count):
    monkeypatch.setattr(period, "sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
    assert (cli(*SINCE, input=answer).exit_code, len(starts(agent))) == (code, count)


@pytest.mark.parametrize(
    ("child", "code"),
    [
        ({"status": "failed", "exit_code": 7}, 7),
        ({"status": "killed", "signal": 15}, 143),
        ({"status": "skipped", "reason": "overlap: the last run is still open"}, 1),
    ],
)
def test_a_childs_problem_stops_the_period_and_the_resume_command_keeps_the_options(cli, agent, child, code):
    agent.will_respond("GET", "/v1/runs/r1-backfill/chain", chain(child))
    result = cli("--url", agent.url, *SINCE, "--yes", "--json", "--env", "A=it's  so", "--on", "one")
    assert (result.exit_code, [one.get("run_id") for one in json.loads(result.stdout)]) == (code, [*RUNS[:2], None])
    assert starts(agent)[-1].body == {"time": DAYS[1], "env": {"A": "it's  so"}, "agents": ["one"]}
    assert shlex.split(result.stderr.splitlines()[-2].removeprefix("To resume: ")) == [
        *("meshcron", "run", "export", "--since", DAYS[1], "--until", DAYS[2]),
        *("--env=A=it's  so", "--on=one", f"--url={agent.url}", "--yes"),
    ]


@pytest.mark.parametrize(
    "attempts",
    [
        [{"status": "failed", "exit_code": 1}, {"attempt": 2}],
        [{"status": "skipped", "reason": "not needed"}],
        [{"status": "skipped", "reason": "parent not needed: export"}],
    ],
)
def test_a_successful_retry_or_an_expected_skip_does_not_stop_the_period(cli, agent, attempts):
    agent.will_respond("GET", "/v1/runs/r1-backfill/chain", chain(*attempts))
    assert (cli(*SINCE, "--yes").exit_code, len(starts(agent))) == (0, 3)


@pytest.mark.parametrize(
    ("job", "status", "code"),
    [
        pytest.param(make_job("upload", dependent_jobs=["off"]), "success", 3, id="parent"),
        pytest.param(make_job("upload"), "failed", 3, id="failure"),
        pytest.param(make_job("upload"), "running", 3, id="unfinished"),
        pytest.param(make_job("upload"), "success", 0, id="success"),
        pytest.param(None, "running", 0, id="ephemeral"),
    ],
)
def test_a_run_that_leaves_the_chain_stops_the_period_if_it_could_hide_a_failure(cli, agent, job, status, code):
    later = Reply(200, job) if job else refused(404, "unknown_job", "deleted")
    agent.will_respond("GET", "/v1/jobs/upload", Reply(200, make_job("upload")), later)
    agent.will_respond("GET", "/v1/runs/r1-backfill/chain", chain({"status": status}, over=False), chain())
    assert (cli(*SINCE, "--yes").exit_code, len(starts(agent))) == (code, 2 if code else 3)


@pytest.mark.parametrize(("name", "later"), [("upload", chain()), ("export", refused(404, "unknown_execution", "no"))])
def test_the_resume_command_repeats_a_time_whose_run_was_pruned(cli, agent, monkeypatch, name, later):
    monkeypatch.setattr(period, "LEADER_WAIT_SECONDS", 0)
    agent.will_respond("GET", "/v1/runs/r1-backfill/chain", chain({"status": "failed"}, over=False), later)
    result = cli(*SINCE, "--yes")
    assert result.exit_code == 3
    assert f'the run of "{name}" was pruned' in result.stderr
    assert f"To resume: meshcron run export --since {DAYS[1]} " in result.stderr


def test_a_pruned_expected_skip_does_not_stop_the_period(cli, agent):
    skipped = {"status": "skipped", "reason": "parent not needed: export"}
    agent.will_respond("GET", "/v1/runs/r1-backfill/chain", chain(skipped, over=False), chain())
    assert (cli(*SINCE, "--yes").exit_code, len(starts(agent))) == (0, 3)


def test_a_start_without_a_response_is_repeated_with_its_key_and_a_follower_may_lag(cli, agent):
    agent.scripted["POST", START].insert(1, Reply(502, b"Bad Gateway"))
    agent.scripted["GET", "/v1/runs/r1-backfill/chain"].insert(0, refused(404, "unknown_execution", "not yet"))
    assert cli(*SINCE, "--yes").exit_code == 0
    keys = [one.headers["Idempotency-Key"] for one in starts(agent)]
    assert [keys.index(key) for key in keys] == [0, 1, 1, 3]


@pytest.mark.parametrize(
    ("path", "words", "day"), [("/v1/runs/r0-backfill/chain", "continues", 1), (START, "may have", 0)]
)
def test_after_ctrl_c_the_resume_command_leaves_out_a_time_that_has_started(cli, monkeypatch, path, words, day):
    call = client.Client.call

    def interrupted(self, method, target, **more):
        if target == path:
            raise KeyboardInterrupt
        return call(self, method, target, **more)

    monkeypatch.setattr(client.Client, "call", interrupted)
    result = cli(*SINCE, "--yes")
    assert result.exit_code == 130
    assert f"The run for 2026-01-01 03:00:00Z {words}" in result.stderr
    assert f"To resume: meshcron run export --since {DAYS[day]} --until {DAYS[2]} --yes\n" in result.stderr


def test_an_empty_period_and_an_ephemeral_job_are_errors(cli, agent):
    agent.will_respond("GET", TIMES, Reply(200, []))
    assert cli(*SINCE, "--yes").exit_code == 3
    agent.jobs["export"]["ephemeral"] = True
    assert "is ephemeral" in cli(*SINCE, "--yes").stderr


@pytest.mark.parametrize(
    "options",
    [
        *(f"--again=1 {other}" for other in ("--as-of=1d", "--since=1d", "--env=A=1", "--on=one", "--agent=one")),
        *(f"--since=1d {other}" for other in ("--as-of=1d", "--wait", "--raw", "--day=today", "--until=")),
        *(f"--day=today {other}" for other in ("--again=1", "--as-of=1d", "--wait", "--raw", "--until=1d")),
        *(
            f"{one} {other}"
            for one in ("", "--again=1", "--as-of=1d")
            for other in ("--until=1d", "--dry-run", "--yes")
        ),
        *("--only-failed", "--as-of=1d --only-failed", "--again=", "--as-of=", "--since="),
    ],
)
def test_options_that_are_invalid_or_would_be_ignored_are_refused(cli, agent, options):
    assert (cli("run", "export", *options.split()).exit_code, agent.requests) == (2, [])


@pytest.mark.parametrize("options", ["--as-of=x", "--since=2026-02-30", "--since=1d --until=25:00"])
def test_an_invalid_time_starts_nothing(cli, agent, options):
    result = cli("run", "export", *options.split())
    assert (result.exit_code, "is not a time" in result.stderr) == (2, True)
    assert [request.path for request in agent.requests] == ["/v1/jobs/export"]


@pytest.mark.parametrize("here", ["Europe/Berlin"], indirect=True)
@pytest.mark.parametrize(
    ("typed", "sent"),
    [
        ("2025-07-01T00:00", "2025-06-30T22:00:00Z"),
        ("2025-10-26T02:30", "2025-10-26T00:30:00Z"),
        ("2025-10-26T02:30+01:00", "2025-10-26T01:30:00Z"),
        ("2025-07-01 --utc", "2025-07-01T00:00:00Z"),
    ],
)
def test_as_of_is_in_the_terminals_zone_and_prints_what_the_job_gets(cli, agent, here, typed, sent):
    result = cli("run", "export", "--as-of", *typed.split())
    assert [one.body for one in starts(agent)] == [{"time": sent}]
    assert f"MESHCRON_SCHEDULED_AT={DAYS[0]}." in result.stderr
    assert "This is a backfill" in result.stderr


@pytest.mark.parametrize("given", ["7-m1", "1767236400000000001-one"])
def test_again_takes_the_id_of_a_run_or_an_execution_of_that_job_only(cli, agent, given):
    agent.executions = [make_execution("export", "1767236400000000001-one", run_id="7-m1")]
    agent.will_respond("POST", "/v1/runs/7-m1/rerun", agent.scripted["POST", START][0])
    other = cli("run", "upload", "--again", given)
    assert (other.exit_code, "use --as-of" in other.stderr) == (3, True)
    assert cli("run", "export", "--again", given, "--only-failed").exit_code == 0
    assert [one.body for one in starts(agent)] == [{"only_failed": True}]


def test_history_shows_the_time_of_a_backfill_only_on_a_terminal(cli, agent, terminal, now_us):
    agent.executions = [make_execution("export", "1-one")]
    piped = cli("history").stdout
    agent.executions[0] |= {"as_of": DAYS[0], "run_id": "1-m1-backfill"}
    assert cli("history").stdout == piped
    assert "backfill for 2026-01-01 03:00:00Z" in terminal("history", "--utc")
    agent.executions = [make_execution("export", "1-one", run_id="1-m1-custom")]
    assert terminal("history").endswith("custom run\n")
