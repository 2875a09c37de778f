"""The dates of a job body are read in the job's time zone."""

from __future__ import annotations

from typing import Any

import pytest

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job
from meshcron.errors import InvalidRequest
from meshcron.service.schema import forms
from meshcron.text.times import LAST, NEVER, instant_text

BODY = {"name": "a", "schedule": "0 21 * * *", "command": "true"}
NEW_YORK = {"timezone": "America/New_York"}
PREFIXED = {"schedule": "CRON_TZ=America/New_York 0 21 * * *"}

DAYS_IN_UTC = "2030-02-01T00:00:00Z", "2030-02-03T23:59:59Z"
DAYS_IN_NEW_YORK = "2030-02-01T05:00:00Z", "2030-02-04T04:59:59Z"
TIMES_OF_DAY = "2030-02-01T12:00:00Z", "2030-02-03T00:00:00Z"


def limits(job: Job) -> tuple[str, str]:
    return instant_text(job.starts_at_wall_us), instant_text(job.expires_at_wall_us)


@pytest.mark.parametrize("zone", [NEW_YORK, PREFIXED])
@pytest.mark.parametrize(
    ("key", "written", "instant"),
    [
        ("starts_at", "2030-02-01", "2030-02-01T05:00:00Z"),
        ("starts_at", "2030-02-01 08:00", "2030-02-01T13:00:00Z"),
        ("starts_at", "2030-02-01T08:00:00+0100", "2030-02-01T07:00:00Z"),
        ("expires_at", "2030-02-03", "2030-02-04T04:59:59Z"),
        ("expires_at", "2030-02-03T00:00", "2030-02-03T05:00:00Z"),
        ("expires_at", "9999-12-31", LAST),
        ("paused_until", "2030-02-03", "2030-02-03T05:00:00Z"),
    ],
)
def test_a_date_is_read_in_the_zone_of_the_job(zone: dict[str, str], key: str, written: str, instant: str) -> None:
    expected = forms.job_form(BODY | zone | {key: instant})
    assert forms.job_form(BODY | zone | {key: written}) == expected
    assert forms.job_patch({key: written}, forms.job_form(BODY | zone)) == expected
    assert forms.job_patch({key: written} | zone, forms.job_form(BODY)) == expected


@pytest.mark.parametrize(
    ("zone", "before", "patch", "after"),
    [
        ({}, DAYS_IN_UTC, NEW_YORK, DAYS_IN_NEW_YORK),
        ({}, DAYS_IN_UTC, PREFIXED, DAYS_IN_NEW_YORK),
        (NEW_YORK, DAYS_IN_NEW_YORK, {"timezone": None}, DAYS_IN_UTC),
        (NEW_YORK, DAYS_IN_NEW_YORK, {"timezone": None, "expires_at": "2030-02-03"}, DAYS_IN_UTC),
        (NEW_YORK, DAYS_IN_NEW_YORK, {"schedule": "@hourly"}, DAYS_IN_NEW_YORK),
        ({}, DAYS_IN_UTC, NEW_YORK | {"expires_at": "2030-03-01"}, (DAYS_IN_NEW_YORK[0], "2030-03-02T04:59:59Z")),
        ({}, DAYS_IN_UTC, NEW_YORK | {"expires_at": None}, (DAYS_IN_NEW_YORK[0], NEVER)),
        ({}, TIMES_OF_DAY, NEW_YORK, TIMES_OF_DAY),
        ({}, DAYS_IN_NEW_YORK, NEW_YORK, DAYS_IN_NEW_YORK),
        ({}, (NEVER, LAST), {"timezone": "Asia/Tokyo"}, (NEVER, LAST)),
    ],
)
def test_a_new_zone_moves_only_the_limits_that_are_whole_days(
    zone: dict[str, str], before: tuple[str, str], patch: dict[str, Any], after: tuple[str, str]
) -> None:
    stored = forms.job_form(BODY | zone | {"starts_at": before[0], "expires_at": before[1]})
    assert limits(forms.job_patch(patch, stored)) == after


@pytest.mark.parametrize(
    ("written", "stored"),
    [
        ("@at 2030-07-01 08:00", "@at 2030-07-01T08:00:00-04:00"),
        ("@at 2030-02-01", "@at 2030-02-01T00:00:00-05:00"),
        ("@at 2030-02-01T08:00+0100", "@at 2030-02-01T02:00:00-05:00"),
        ("TZ=America/New_York @at 2030-02-01 8:00", "TZ=America/New_York @at 2030-02-01T08:00:00-05:00"),
        ("@AT  2030-02-01t08:00:00.5z", "@AT  2030-02-01t08:00:00.5z"),
        ("@at soon", "@at soon"),  # for the check of the schedule
    ],
)
def test_a_single_time_is_stored_as_rfc_3339(written: str, stored: str) -> None:
    assert forms.job_form(BODY | NEW_YORK | {"schedule": written}).schedule == stored
    assert forms.job_patch({"schedule": written}, forms.job_form(BODY | NEW_YORK)).schedule == stored


@pytest.mark.parametrize(
    ("grace", "seconds"), [("PT30M", 1800), ("P1M", 30 * 86_400), ("P1DT2H3M4S", 93_784), ("PT1.5S", 1.5)]
)
def test_dkrons_after_becomes_at_with_a_start_deadline(grace: str, seconds: float) -> None:
    job = forms.job_form(BODY | {"schedule": f"@after 2030-03-01T09:00:00Z <{grace}"})
    assert (job.schedule, job.start_deadline_us) == ("@at 2030-03-01T09:00:00Z", seconds * SECOND_US)


@pytest.mark.parametrize(
    ("grace", "more"), [("", {}), ("PT30M", {}), ("<30m", {}), ("<PT0S", {}), ("<PT30M", {"start_deadline": "2h"})]
)
def test_after_is_refused_without_one_valid_deadline(grace: str, more: dict[str, str]) -> None:
    with pytest.raises(InvalidRequest) as refused:
        forms.job_form(BODY | {"schedule": f"@after 2030-03-01T09:00:00Z {grace}"} | more)
    assert refused.value.field == "schedule"
