"""Conversion between Unix time and `datetime`: after 2038 on 32 bits, and at the limits of `datetime`."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from meshcron.domain import moments
from meshcron.domain.moments import moment_of, unix_seconds_of

pytestmark = pytest.mark.usefixtures("any_time_t")

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
LAST_S = 253_402_300_799


def seconds_of(text: str) -> int:
    return (datetime.fromisoformat(text) - EPOCH) // timedelta(seconds=1)


@pytest.mark.parametrize(
    ("here", "text"),
    [
        ("Europe/Berlin", "2027-07-01T12:00:00+02:00"),
        ("Europe/Berlin", "2038-01-19T04:14:08+01:00"),
        ("Europe/Berlin", "2040-02-29T12:00:00+01:00"),
        ("Europe/Berlin", "2099-03-29T01:59:59+01:00"),
        ("Europe/Berlin", "2099-03-29T03:00:00+02:00"),
        ("Europe/Berlin", "2100-10-31T02:59:59+02:00"),
        ("Europe/Berlin", "2100-10-31T03:00:00+01:00"),
        ("Australia/Sydney", "2099-01-01T00:00:00+11:00"),
        ("Pacific/Kiritimati", "9999-12-31T23:59:59+14:00"),
        ("Etc/GMT+12", "9999-12-31T23:59:59-12:00"),
        ("UTC", "0001-01-01T00:00:00+00:00"),
    ],
    indirect=["here"],
)
def test_a_time_converts_both_ways_in_a_named_zone_and_in_that_of_the_machine(here: str, text: str) -> None:
    unix_seconds = seconds_of(text)
    assert moment_of(unix_seconds, ZoneInfo(here)).isoformat() == text
    assert moment_of(unix_seconds, None).isoformat() == text
    moment = moments.datetime.fromisoformat(text)  # the class that `any_time_t` replaces
    assert unix_seconds_of(moment) == unix_seconds
    assert unix_seconds_of(moment.replace(tzinfo=None)) == unix_seconds


@pytest.mark.parametrize(
    ("here", "unix_seconds", "text"),
    [
        ("Europe/Berlin", LAST_S, "9999-12-31T23:59:59+01:00"),
        ("UTC", LAST_S + 1, "9999-12-31T23:59:59+00:00"),
        ("Etc/GMT+12", 2**63, "9999-12-31T23:59:59-12:00"),
        ("Etc/GMT+12", seconds_of("0001-01-01T00:00:00Z"), "0001-01-01T00:00:00-12:00"),
    ],
    indirect=["here"],
)
def test_a_time_beyond_the_years_1_to_9999_becomes_their_limit(here: str, unix_seconds: int, text: str) -> None:
    assert moment_of(unix_seconds, ZoneInfo(here)).isoformat() == text
    assert moment_of(unix_seconds, None).isoformat() == text
