"""`set` keeps the first and the last day of a job that gets another time zone."""

from __future__ import annotations

import shlex

import pytest

from tests.unit.cli.conftest import make_job

DAYS_IN_UTC = "2030-02-01T00:00:00Z", "2030-02-03T23:59:59Z"
DAYS_IN_NEW_YORK = "2030-02-01T05:00:00Z", "2030-02-04T04:59:59Z"
TIMES_OF_DAY = "2030-02-01T12:00:00Z", "2030-02-03T00:00:00Z"


@pytest.mark.parametrize(
    ("zone", "before", "options", "after"),
    [
        ("", DAYS_IN_UTC, "--tz America/New_York", DAYS_IN_NEW_YORK),
        ("", DAYS_IN_UTC, "--schedule 'TZ=America/New_York @daily'", DAYS_IN_NEW_YORK),
        ("America/New_York", DAYS_IN_NEW_YORK, "--clear tz", DAYS_IN_UTC),
        ("America/New_York", DAYS_IN_NEW_YORK, "--schedule @hourly", DAYS_IN_NEW_YORK),
        (
            "",
            DAYS_IN_UTC,
            "--tz America/New_York --expires-at 2030-03-01",
            (DAYS_IN_NEW_YORK[0], "2030-03-02T04:59:59Z"),
        ),
        ("", TIMES_OF_DAY, "--tz America/New_York", TIMES_OF_DAY),
        ("", DAYS_IN_NEW_YORK, "--tz America/New_York", DAYS_IN_NEW_YORK),
    ],
)
def test_a_new_zone_moves_only_the_limits_that_are_whole_days(cli, agent, zone, before, options, after):
    agent.jobs["a"] = make_job("a", schedule="0 21 * * *", timezone=zone, starts_at=before[0], expires_at=before[1])
    result = cli("set", "a", *shlex.split(options))
    assert result.exit_code == 0, result.stderr
    assert (agent.jobs["a"]["starts_at"], agent.jobs["a"]["expires_at"]) == after
