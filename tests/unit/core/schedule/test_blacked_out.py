"""Whether the blackouts of a job cover all of its times."""

from datetime import datetime

import pytest

from meshcron.core.due_ticks import next_tick
from meshcron.core.schedule.blacked_out import is_blacked_out
from meshcron.core.schedule.job_schedule import job_schedule
from meshcron.domain.constants import DAY_US, HOUR_US, SECOND_US
from meshcron.domain.model import Job

CREATED_US = int(datetime.fromisoformat("2030-01-07T12:00:00Z").timestamp()) * SECOND_US
"""A Monday."""

BERLIN = {"timezone": "Europe/Berlin"}


@pytest.mark.parametrize(
    ("schedule", "blackout", "fields", "expected"),
    [
        ("0 3 * * *", "02:00-04:00", {}, True),
        ("0 3 * * *", "22:00-06:00", BERLIN, True),
        ("30 2 * * *", "02:00-03:00", BERLIN, True),
        ("0 3 * * *", "03:00-04:00", {}, True),
        ("0 3,4 * * *", "03:00-04:00", {}, False),
        ("0 3 * * *", "Mon-Sat", {}, False),
        ("0 3 * * 1-5", "Mon-Fri", {}, True),
        ("0 3 * * 7", "Sat 22:00-06:00", {}, True),
        ("0 3 * * FRI#2", "Fri", {}, True),
        ("0 3 * * 5L", "Fri", {}, True),
        ("0 3 13 * FRI", "Fri", {}, False),
        ("0 3 */2 * FRI", "Fri", {"crontab_days": True}, True),
        ("0 3 29 2 *", "Tue-Sun", {}, False),  # the first on a Monday is in 2044
        ("* * * * * *", "06:00-18:00|18:00-06:00", {}, True),
        ("* * * * * *", "06:00-18:00|18:01-06:00", {}, False),
        ("H H(2-3) * * *", "02:00-04:00", {}, True),
        ("0 3 * * *; 0 5 1 1 *", "02:00-04:00", {}, False),
        ("0 3 * * *; 0 2 1 1 *", "02:00-04:00", {}, True),
        ("0 3 * * *", "2030-01-01..2039-12-31", {}, False),
        ("0 3 * * *", "2030-01-01..2030-01-31", {"expires_at_wall_us": CREATED_US + 9 * DAY_US}, True),
        ("0 3 * * *", "2030-01-01..2030-01-15", {"expires_at_wall_us": CREATED_US + 9 * DAY_US}, False),
        ("0 3 * * *", "03:00-04:00", {"jitter": HOUR_US}, True),
        ("0 3 * * *", "03:00-03:59", {"jitter": HOUR_US}, False),
        ("0 3 * * *", "02:00-04:00", {"parent_jobs": ("dump",)}, False),
        ("@every 24h", "08:00-18:00", BERLIN, True),
        ("@every 24h", "12:30-13:30", BERLIN, False),  # at 14:00 in summer
        ("@every 24h1s", "08:00-18:00", {}, False),
        ("@every 168h", "Mon", {}, True),
        ("@at 2030-02-01T03:00:00Z", "2030-02-01", {}, True),
        ("@at 2030-02-01T03:00:00Z", "2030-02-02", {}, False),
        ("@manually", "Mon-Sun", {}, False),
    ],
)
def test_a_job_is_blacked_out_only_if_none_of_its_times_is_outside_the_windows(schedule, blackout, fields, expected):
    job = Job(name="job", schedule=schedule, blackout=tuple(blackout.split("|")), **fields)
    next_us = next_tick(job_schedule(job, CREATED_US), job, CREATED_US)
    assert is_blacked_out(job, CREATED_US, next_us) is expected


def test_a_job_whose_last_times_are_in_a_blackout_is_not_blacked_out():
    job = Job(name="job", schedule="0 12 * * *", blackout=("Sat,Sun",), expires_at_wall_us=CREATED_US + 6 * DAY_US)
    assert not is_blacked_out(job, CREATED_US, CREATED_US + 5 * DAY_US)
