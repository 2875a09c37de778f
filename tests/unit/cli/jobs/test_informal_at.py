"""The CLI converts an informal schedule such as `@at 22:00` to an exact time in the job's time zone."""

from __future__ import annotations

import shlex
from datetime import datetime
from types import SimpleNamespace

import pytest

from meshcron.cli.base import options
from tests.unit.cli.conftest import make_job

NOON = "2027-01-15T12:00:00+01:00"


@pytest.fixture
def at(cli, monkeypatch):
    """Runs a command line at a given time."""

    def run(now, args, **env):
        now_ns = int(datetime.fromisoformat(now).timestamp()) * 10**9 + 1000
        monkeypatch.setattr(options, "time", SimpleNamespace(time_ns=lambda: now_ns))
        return cli(*shlex.split(args), env=env)

    return run


@pytest.mark.parametrize(
    ("now", "typed", "meant"),
    [
        (NOON, "'@at 22:00'", "2027-01-15T22:00:00+01:00"),
        (NOON, "@at 22:00", "2027-01-15T22:00:00+01:00"),
        (NOON, "@at 'tomorrow 07:30'", "2027-01-16T07:30:00+01:00"),
        (NOON, "\"@at 'tomorrow 07:30'\"", "2027-01-16T07:30:00+01:00"),
        (NOON, "'@at 07:30'", "2027-01-16T07:30:00+01:00"),  # it has passed today
        (NOON, "'@at 12:00'", "2027-01-16T12:00:00+01:00"),
        (NOON, "'@at 2028-02-29 08:09:05'", "2028-02-29T08:09:05+01:00"),
        (NOON, "'@at in 2h'", "2027-01-15T14:00:00+01:00"),
        (NOON, "'@at 2027-07-01 08:00'", "2027-07-01T08:00:00+02:00"),
        (NOON, "'@at 2027-07-01T08:00+0100'", "2027-07-01T09:00:00+02:00"),
        (NOON, "'@at 2027-07-01T08:00:00Z'", "2027-07-01T08:00:00Z"),
        ("2027-01-15T00:30:00+01:00", "'@at tomorrow 07:30'", "2027-01-16T07:30:00+01:00"),  # the 14th in UTC
        ("2027-03-27T23:00:00+01:00", "'@at 22:00'", "2027-03-28T22:00:00+02:00"),  # a day of 23 hours
        ("2027-03-27T23:00:00+01:00", "'@at 02:30'", "2027-03-28T03:00:00+02:00"),  # skipped by daylight saving time
        ("2027-10-30T23:00:00+02:00", "'@at 02:30'", "2027-10-31T02:30:00+02:00"),  # occurs twice
        ("2027-10-31T02:10:00+01:00", "'@at 02:30'", "2027-10-31T02:30:00+01:00"),  # the first has passed
    ],
)
def test_an_informal_at_time_becomes_an_exact_timestamp(at, agent, now, typed, meant):
    result = at(now, f"add x {typed} --tz Europe/Berlin -- echo a")
    assert (agent.jobs["x"]["schedule"], agent.jobs["x"]["command"]) == (f"@at {meant}", "echo a")
    assert meant in result.stdout


@pytest.mark.parametrize(
    ("args", "configured", "offset"),
    [
        ("add x '@at 22:00' -- true", "", "+00:00"),
        ("add x '@at 22:00' -- true", "Asia/Tokyo", "+09:00"),
        ("add x 'TZ=Asia/Kolkata @at 22:00' -- true", "Asia/Tokyo", "+05:30"),
        ("set berlin --schedule '@at 22:00'", "Asia/Tokyo", "+01:00"),
        ("set prefixed --schedule '@at 22:00'", "", "+05:30"),
        ("set berlin --schedule '@at 22:00' --tz Asia/Tokyo", "", "+09:00"),
        ("set berlin --schedule '@at 22:00' --clear tz", "", "+00:00"),
    ],
)
def test_an_informal_at_time_uses_the_zone_of_the_job(at, agent, args, configured, offset):
    agent.jobs["berlin"] = make_job("berlin", timezone="Europe/Berlin")
    agent.jobs["prefixed"] = make_job("prefixed", schedule="TZ=Asia/Kolkata @daily")
    result = at(NOON, args, MESHCRON_JOB_TIMEZONE=configured)
    assert agent.jobs[args.split()[1]]["schedule"].endswith(f"@at 2027-01-15T22:00:00{offset}")
    assert f"is 2027-01-15 22:00:00 {offset}" in result.stderr


@pytest.mark.parametrize("here", ["Europe/Berlin"], indirect=True)
def test_a_hint_points_out_that_a_job_without_a_zone_is_in_utc(at, agent, here):
    agent.jobs["x"] = make_job("x")
    hint = at(NOON, "set x --schedule '@at 22:00'", TZ=here).stderr
    assert hint == (
        '"22:00" in UTC is 2027-01-15 22:00:00 +00:00, 23:00 here (in 11h); for local time add --tz Europe/Berlin\n'
    )


@pytest.mark.parametrize(
    ("args", "error"),
    [
        ("add x '@at today 07:30' -- true", "has passed; it is 2027-01-15 11:00 in UTC. Try: '@at 07:30'"),
        ("add x '@at 1960-01-31' -- true", "has passed"),
        ("add x '@at 25:00' -- true", '"25:00" is not a time. Try: '),
        ("add x '@at 22' -- true", '"22" is not a time. Try: '),
        ("add x '@at 2027-02-30 08:00' --tz Asia/Tokyo -- true", "is not a time. Try: "),
        ("add x '@at 22:00' --tz Berlin -- true", "unknown time zone 'Berlin'"),
        ("add '@at 22:00' -- true", "the name of the job comes first"),
        ("set x --schedule @at 22:00", "Try: meshcron set x --schedule '@at 22:00'"),
    ],
)
def test_an_invalid_or_past_at_time_is_refused_with_a_hint(at, agent, args, error):
    result = at(NOON, args)
    assert (result.exit_code, agent.jobs) == (2, {})
    assert error in result.stderr
