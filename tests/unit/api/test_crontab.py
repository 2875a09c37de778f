"""Crontabs as cron reads them, and the jobs that they become."""

from __future__ import annotations

import datetime as dt
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshcron.api import crontab
from meshcron.api.crontab import DAYS, FIELDS, field_values, ignored_because, read
from meshcron.core.schedule.schedule import parse
from meshcron.model import SECOND_US
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster

SCHEDULES = """\
* * * * *
*/5 * * * *
5/10 * * * *
0 * * * *
0,30 8-18 * * mon-fri
0 3 * * *
30 2 * * *
30 2 * * 0
15 2,3 * * *
*/20 2 * * *
59 23 31 12 *
0 0 1 * *
0 0 1,15 * 3
0 0 1-7 * */7
0 0 */2 * 1
0 0 */2 * *
0 0 * * */2
0 4 * * 7
0 4 * * 5-7
0 4 * * Sun,WED
0 4 * JAN-mar,12 *
10-20/3 * * * *
0-59/7 1-3 * * *
3-3 4 * * *
*/59 */23 * * *
0 0 29 2 *
1,2,3,10-12 0 * * *
0 12 13 * fri
0 12 * * 1-5
00 03 * * 01
""".splitlines()

ZONES = ("Europe/Berlin", "America/New_York", "Australia/Lord_Howe")


def cron_runs(text: str, moment: dt.datetime) -> bool:
    """Whether cron starts a job in this minute of the wall clock: the rule of its `find_jobs`."""
    words = text.split()
    minute, hour, day, month, weekday = (field_values(word, field) for word, field in zip(words, FIELDS, strict=True))
    if moment.minute not in minute or moment.hour not in hour or moment.month not in month:
        return False
    of_month, of_week = moment.day in day, moment.isoweekday() % 7 in weekday
    both = words[2].startswith("*") or words[4].startswith("*")
    return (of_month and of_week) if both else (of_month or of_week)


@pytest.mark.parametrize("zone", ZONES)
@pytest.mark.parametrize("text", SCHEDULES)
def test_two_days_of_ticks_are_those_of_cron(text: str, zone: str) -> None:
    """At the turn of the year, so that month and weekday change too; no clock changes then."""
    [line] = read(f"{text} command\n", system=False)
    schedule = parse(line.schedule, timezone=zone, crontab_days=True)
    start = dt.datetime(2026, 12, 31, tzinfo=ZoneInfo(zone))
    end_us = round((start + dt.timedelta(days=2)).timestamp()) * SECOND_US
    minutes = [start + dt.timedelta(minutes=minute) for minute in range(2 * 24 * 60)]
    expected = [round(each.timestamp()) * SECOND_US for each in minutes if cron_runs(text, each)]
    found: list[int] = []
    tick = schedule.next_after(round(start.timestamp()) * SECOND_US - 1)
    while tick is not None and tick < end_us:
        found.append(tick)
        tick = schedule.next_after(tick)
    assert found == expected


def test_a_user_s_crontab() -> None:
    """Settings count for the lines below them; % begins the input; comments say nothing, but for jobs."""
    lines = read(
        "# m h dom mon dow\n0 1 * * * first\nMAILTO = \"me\"\nPATH='/opt/bin: /bin'\n\n"
        "\t0 2 * * *\ttr a b%one%two \\% three\n@Daily  second\n#0 3 * * * third\n# 5 words that mean nothing here\n",
        system=False,
    )
    assert [(line.number, line.kind) for line in lines] == [
        (2, "job"),
        (3, "setting"),
        (4, "setting"),
        (6, "job"),
        (7, "job"),
        (8, "off"),
    ]
    assert lines[0].env == {}
    assert lines[3].env == {"MAILTO": "me", "PATH": "/opt/bin: /bin"}
    assert (lines[3].command, lines[3].stdin) == ("tr a b", "one\ntwo % three\n")
    assert (lines[4].schedule, lines[4].command) == ("@daily", "second")


@pytest.mark.parametrize("blank", [" ", "\t", " \t "])
def test_a_system_crontab_names_a_user(blank: str) -> None:
    [line] = read(f"0 3 * * *{blank}root{blank}command --all\n", system=True)
    assert (line.user, line.command) == ("root", "command --all")
    [line] = read("0 3 * * * root\n", system=True)
    assert (line.kind, line.why) == ("error", "there is no command behind the user")


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("60 * * * * x", "'60' cannot be the minute"),
        ("* 24 * * * x", "'24' cannot be the hour"),
        ("* * * * fri-sun x", "'fri-sun' cannot be the day of week: the range runs backward"),
        ("* * * * monday x", "'monday' cannot be the day of week"),
        ("*/0 * * * * x", "'*/0' cannot be the minute"),
        ("@fortnightly x", "@fortnightly is not a schedule"),
        ("0 3 * *", "there are fewer than five fields"),
        ("0 3 * * *", "there is no command"),
    ],
)
def test_what_cron_refuses(line: str, why: str) -> None:
    """Debian's cron then ignores the whole file."""
    text = f"0 3 * * * good\n{line}\n"
    lines = read(text, system=False)
    assert (lines[1].kind, lines[1].why) == ("error", why)
    assert ignored_because(text, lines) == "line 2 is wrong"


def test_a_last_line_without_an_end() -> None:
    text = "0 3 * * * x"
    assert ignored_because(text, read(text, system=False)) == "its last line has no line end"
    assert not ignored_because(f"{text}\n", read(f"{text}\n", system=False))


@given(st.text(max_size=100))
def test_any_text_is_read(text: str) -> None:
    for system in (False, True):
        for line in read(text, system=system):
            assert line.kind in {"job", "setting", "error", "off"}


@given(st.lists(st.integers(0, 6), min_size=1, max_size=7))
def test_a_field_that_is_written_out_means_the_same(values: list[int]) -> None:
    text = ",".join(DAYS[value] for value in values)
    assert field_values(crontab.field_text(text, FIELDS[4]), FIELDS[4]) == set(values)


# ---- the jobs that they become

BACKUP = "SHELL=/bin/bash\nMAILTO=me@example.org\nRATE=5\n0 3 * * * cd /srv && ./backup.sh --all%y\n"


def imported(client: Client, text: str, **more: Any) -> list[dict[str, Any]]:
    answer = client("POST", "/v1/import", {"crontab": text, "agent": "web1", "timezone": "Europe/Berlin", **more})
    assert answer.status == 200, answer.json
    lines: list[dict[str, Any]] = answer.json["lines"]
    return lines


def test_a_job_runs_where_and_as_it_did(admin: Client, cluster: FakeCluster) -> None:
    """On its machine, in its time zone, with its shell and settings; disabled until cron gives it up."""
    line = imported(admin, BACKUP, user="root")[-1]
    assert (line["line"], line["kind"]) == (4, "job")
    job = cluster.views["backup-web1"].job
    assert (job.tags, job.timezone, job.disabled) == ({"meshcron.host": "web1"}, "Europe/Berlin", True)
    assert (job.command, job.shell) == ("/bin/bash -c 'cd /srv && ./backup.sh --all'", False)
    assert (job.env, job.payload, job.owner_email, job.run_as_user) == ({"RATE": "5"}, "y\n", "me@example.org", "")


def test_a_second_import_adds_nothing(admin: Client, cluster: FakeCluster) -> None:
    """Not even where somebody has changed the job meanwhile. Another job with the same program gets another name."""
    imported(admin, BACKUP, user="root")
    admin("PATCH", "/v1/jobs/backup-web1", {"disabled": False, "timeout": "1h"})
    again = imported(admin, f"{BACKUP}0 4 * * * ./backup.sh --other\n", user="root")
    assert [(line["kind"], line["job"].get("name")) for line in again[-2:]] == [
        ("same", "backup-web1"),
        ("job", "backup-web1-2"),
    ]
    assert not cluster.views["backup-web1"].job.disabled


def test_a_plan_says_what_remains_different(admin: Client, cluster: FakeCluster) -> None:
    """And stores nothing."""
    text = "CRON_TZ=Asia/Tokyo\n0 3 * * * alice report\n17 * * * * root cd / && run-parts /etc/cron.hourly"
    answer = admin("POST", "/v1/import?dry_run=true", {"crontab": text, "agent": "web1"}).json["lines"]
    assert [line["kind"] for line in answer] == ["setting", "job", "left"]
    said = "\n".join(answer[1]["remarks"])
    assert "cron ignores this file, because its last line has no line end" in said
    assert "does not obey CRON_TZ=Asia/Tokyo" in said
    assert 'needs run_as = ["alice"]' in said
    assert not cluster.views
    other = admin("POST", "/v1/import?dry_run=true", {"crontab": text, "agent": "web1", "cron": "cronie"}).json["lines"]
    assert other[1]["job"]["timezone"] == "Asia/Tokyo"


def test_one_line_that_cannot_move_in_keeps_no_other_out(admin: Client, cluster: FakeCluster) -> None:
    """And a mail to a user of the machine, as most crontabs of distributions have it, is no address."""
    text = "MAILTO=root\n0 3 * * * shutdown-report --all\nMESHCRON_X=1\n0 4 * * * other\n"
    lines = imported(admin, text, user="root")
    assert [line["kind"] for line in lines] == ["setting", "job", "setting", "error"]
    assert "MESHCRON_" in lines[-1]["remarks"][0]
    assert cluster.views["shutdown-report-web1"].job.owner_email == ""


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("/usr/bin/env python3 /opt/tidy.py", "tidy"),
        ("cd /srv && nice -n 10 ./poll.sh", "poll"),
        ("sudo -u www /usr/bin/clean", "clean"),
        ("timedump", "timedump"),
        ("test -x /usr/bin/x || y", "y"),
        ("bash", "bash"),
    ],
)
def test_a_job_is_named_after_its_program(admin: Client, command: str, name: str) -> None:
    assert imported(admin, f"0 3 * * * {command}\n", user="root")[0]["job"]["name"] == f"{name}-web1"
