"""The commands `next` and `explain`, which need an agent for a job but not for a schedule."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from meshcron.cli.base.times import iso
from meshcron.text.times import LAST, NEVER
from tests.unit.cli.conftest import Reply, make_job

NO_AGENT = {"MESHCRON_URL": "http://127.0.0.1:1"}


def test_explain_needs_no_agent(cli: Any) -> None:
    """`explain` computes the description, the time zone and the next ticks locally."""
    result = cli("explain", "0 3 * * *", "--tz", "Europe/Berlin", "-n", "2", "--utc", env=NO_AGENT)
    assert result.exit_code == 0
    lines = result.stdout.splitlines()
    assert lines[0].endswith("(time zone Europe/Berlin)")
    assert "03:00" in lines[0]
    assert len(lines) == 3


def test_explain_prints_the_api_format_as_json(cli: Any) -> None:
    """The JSON output has the same structure as the response of GET /v1/explain."""
    found = json.loads(cli("explain", "@hourly", "-n", "3", "--json", env=NO_AGENT).stdout)
    assert found["schedule"] == "@hourly"
    assert found["timezone"] == "UTC"
    assert len(found["next"]) == 3
    assert all(tick.endswith(":00:00Z") for tick in found["next"])


@pytest.mark.parametrize("command", ["explain", "next"])
@pytest.mark.parametrize(
    ("schedule", "expected"),
    [("61 * * * *", "column 1"), ("0 0 30 2 *", "never fires"), ("@evry 5s", "@evry"), ("* * *", "fields")],
)
def test_an_invalid_schedule_is_reported_in_one_line(cli: Any, command: str, schedule: str, expected: str) -> None:
    """The error says what is wrong with the schedule and where, and the exit code is 2."""
    result = cli(command, schedule, env=NO_AGENT)
    assert result.exit_code == 2
    assert result.stderr.startswith("meshcron: schedule: ")
    assert expected in result.stderr
    assert result.stderr.count("\n") == 1


def test_a_plain_word_is_refused_as_a_schedule(cli: Any) -> None:
    """`explain daily` says that the word is not a schedule, instead of complaining about the number of cron fields."""
    result = cli("explain", "daily", env=NO_AGENT)
    assert result.exit_code == 2
    assert '"daily" is not a schedule' in result.stderr


def test_next_of_a_schedule_needs_no_agent(cli: Any) -> None:
    """`next` prints the requested number of ticks, one per line."""
    result = cli("next", "@minutely", "-n", "4", env=NO_AGENT)
    assert result.exit_code == 0
    assert len(result.stdout.splitlines()) == 4


def test_the_next_command_needs_a_running_agent_for_a_job_name_but_not_for_a_schedule(cli: Any, tmp_path: Path) -> None:
    """No agent is running. `meshcron next @minutely` succeeds, because it computes the ticks itself. With a job name,
    the command cannot look up the job, and exits with code 4."""
    env = {"MESHCRON_URL": "", "MESHCRON_DATA_DIR": str(tmp_path)}
    assert cli("next", "@minutely", env=env).exit_code == 0
    assert cli("next", "a", env=env).exit_code == 4


def test_next_of_a_manual_schedule_prints_nothing_and_succeeds(cli: Any) -> None:
    result = cli("next", "@manually", env=NO_AGENT)
    assert (result.exit_code, result.stdout) == (0, "")


def test_the_next_command_lists_the_ticks_of_an_interval_job_from_its_stored_next_run(
    cli: Any, agent: Any, now_us: int
) -> None:
    """A job runs every 10 s. The command gets the time of the next run from the agent, and adds the interval to get the
    later ones."""
    first_us = now_us + 7_000_000
    agent.jobs["a"] = make_job("a", next=iso(first_us))
    ticks = json.loads(cli("next", "a", "-n", "3", "--json").stdout)
    assert ticks == [iso(first_us + k * 10_000_000) for k in range(3)]


def test_next_lists_no_ticks_after_the_job_expires(cli: Any, agent: Any, now_us: int) -> None:
    """A tick at exactly the expiry time is included. If no tick is left, `next` says why."""
    first_us = now_us + 7_000_000
    ticks = [iso(first_us + k * 10_000_000) for k in range(3)]
    agent.jobs["a"] = make_job("a", next=ticks[0], expires_at=ticks[2])
    assert json.loads(cli("next", "a", "--json").stdout) == ticks
    agent.jobs["a"]["expires_at"] = iso(first_us + 19_999_999)
    assert json.loads(cli("next", "a", "--json").stdout) == ticks[:2]
    agent.jobs["a"] |= {"next": NEVER, "expires_at": "2026-01-31T12:00:00Z"}
    result = cli("next", "a", "--utc")
    assert (result.exit_code, result.stdout) == (0, "")
    assert result.stderr.startswith('"a" has no scheduled run before it expires at 2026-01-31 12:00:00Z (')
    assert result.stderr.endswith("). To run it now: meshcron run a\n")


def test_the_next_command_suggests_enabling_a_disabled_job(cli: Any, agent: Any) -> None:
    agent.jobs["a"] = make_job("a", disabled=True)
    assert cli("next", "a").stderr == '"a" is disabled. Try: meshcron enable a\n'


def test_next_of_a_job_exits_with_code_4_without_an_agent(cli: Any) -> None:
    result = cli("next", "a", env=NO_AGENT)
    assert result.exit_code == 4
    remedy = 'start one with "systemctl start meshcron" (without the service: "meshcron up")'
    assert result.stderr == f"meshcron: cannot connect to an agent at http://127.0.0.1:1; {remedy}\n"


@pytest.mark.parametrize("here", ["America/New_York"], indirect=True)
def test_ticks_are_shown_in_the_zone_of_the_schedule(cli: Any, here: str) -> None:
    """For a Berlin schedule viewed from New York, each tick shows 02:30 to match the description, followed by the local
    time 20:30."""
    env = NO_AGENT | {"TZ": here}
    first, tick, *_ = cli("explain", "30 2 * 12 *", "--tz", "Europe/Berlin", env=env).stdout.splitlines()
    assert first == "At 02:30, only in December (time zone Europe/Berlin)"
    assert " 02:30:00 +01:00, 20:30 here (in " in tick
    assert " 02:30:00 +01:00, 20:30 here (in " in cli("next", "30 2 * 12 *", "--tz", "Europe/Berlin", env=env).stdout
    assert " 01:30:00Z (in " in cli("explain", "30 2 * 12 *", "--tz", "Europe/Berlin", "--utc", env=env).stdout


@pytest.mark.parametrize(
    ("schedule", "words"), [("@manually", "After dump, sync"), ("0 3 * * *", "At 03:00, and after dump, sync")]
)
def test_explain_names_the_parents_of_a_job(cli: Any, agent: Any, schedule: str, words: str) -> None:
    agent.jobs["a"] = make_job("a", schedule=schedule, parent_jobs=["dump", "sync"])
    assert cli("explain", "a").stdout.startswith(f"{words} (time zone")


def test_explain_uses_the_default_zone_for_new_jobs(cli: Any) -> None:
    """Like `add`, `explain` applies the configured `job_timezone` to a schedule."""
    env = NO_AGENT | {"MESHCRON_JOB_TIMEZONE": "Asia/Tokyo"}
    assert json.loads(cli("explain", "0 3 * * *", "--json", env=env).stdout)["timezone"] == "Asia/Tokyo"


@pytest.mark.parametrize("command", ["explain", "next"])
def test_an_unquoted_schedule_or_a_crontab_line_gets_a_hint(cli: Any, command: str) -> None:
    """The error explains the quoting or where the command belongs, instead of blaming a cron field."""
    message = f"put the schedule in quotes. Try: meshcron {command} "
    assert f"{message}'30 4 * * *'\n" in cli(command, "30", "4", "*", "*", "*", env=NO_AGENT).stderr
    assert f"{message}'0 3 * * *'\n" in cli(command, "30", "4", "docs", "tests", "docs", env=NO_AGENT).stderr
    line = cli(command, "0 3 * * * /usr/bin/backup", env=NO_AGENT)
    assert (line.exit_code, "put the command after --" in line.stderr) == (2, True)


@pytest.mark.parametrize("separator", [" ", ", ", "\n"])
def test_two_cron_expressions_without_a_semicolon_get_a_hint(cli: Any, separator: str) -> None:
    """The second cron expression is not mistaken for a command."""
    result = cli("next", f"30 6 * * 1-5{separator}0 9 * * 6,0", env=NO_AGENT)
    message = "meshcron: schedule: separate cron expressions with a semicolon. Try: '30 6 * * 1-5; 0 9 * * 6,0'\n"
    assert (result.exit_code, result.stderr) == (2, message)


def test_the_next_and_explain_commands_combine_day_of_month_and_weekday_as_cron_does(cli: Any, agent: Any) -> None:
    """A schedule restricts both the day of the month and the weekday. Given as an argument, it follows cron's rule, as
    a new job would. An existing job follows that rule only if its `crontab_days` field is set."""
    text = "0 0 1-7 * */7"
    explained = json.loads(cli("explain", text, "-n", "12", "--json", env=NO_AGENT).stdout)
    assert explained["words"] == "At 00:00, between day 1 and 7 of the month, only on Sunday"
    assert len({tick[:7] for tick in explained["next"]}) == 12
    assert json.loads(cli("next", text, "-n", "12", "--json", env=NO_AGENT).stdout) == explained["next"]
    first = explained["next"][0]
    agent.jobs |= {name: make_job(name, schedule=text, next=first) for name in ("old", "new")}
    agent.jobs["new"]["crontab_days"] = True
    assert json.loads(cli("next", "new", "-n", "3", "--json").stdout) == explained["next"][:3]
    assert json.loads(cli("next", "old", "-n", "3", "--json").stdout) != explained["next"][:3]


def test_the_next_command_asks_the_agent_for_the_ticks_of_a_job_that_skips_some_days(cli: Any, agent: Any) -> None:
    """A daily job skips Saturdays, holidays and every second week. The command cannot compute these dates from the
    schedule alone, so it asks the agent."""
    agent.jobs["backup"] = make_job("backup", schedule="@daily", blackout=["Sat"], skip=["holidays"], weeks=2)
    reply = Reply(200, [{"at": "2999-01-01T00:00:00Z"}])
    agent.will_respond("GET", "/v1/jobs/backup/next", reply, reply)
    assert cli("next", "backup", "--utc").stdout.startswith("2999-01-01 00:00:00Z")
    message = cli("explain", "backup", "--utc").stdout
    assert (
        "every 2 weeks (time zone UTC)\n  not in Sat\n  not on the days of the calendar holidays\n2999-01-01" in message
    )


@pytest.mark.parametrize("command", ["next", "explain"])
def test_the_zone_local_is_that_of_the_terminal(cli: Any, command: str) -> None:
    env = NO_AGENT | {"TZ": "Asia/Tokyo"}
    local, named = (cli(command, "0 3 1 1 *", "--tz", zone, "--json", env=env) for zone in ("local", "Asia/Tokyo"))
    assert (local.exit_code, local.stdout, "18:00:00" in local.stdout) == (0, named.stdout, True)


def test_next_lists_no_ticks_after_9999(cli: Any, agent: Any) -> None:
    agent.jobs["a"] = make_job("a", next="9999-12-31T23:59:49Z")
    assert json.loads(cli("next", "a", "--json").stdout) == ["9999-12-31T23:59:49Z", LAST]


def test_next_asks_the_agent_if_the_next_run_may_be_after_9999(cli: Any, agent: Any) -> None:
    agent.jobs["a"] = make_job("a", next=LAST)
    agent.will_respond("GET", "/v1/jobs/a/next", Reply(200, []))
    result = cli("next", "a")
    assert (result.exit_code, result.stdout) == (0, "")
