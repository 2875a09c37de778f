"""Parsing and formatting of times and durations in the CLI."""

from __future__ import annotations

import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshcron.cli.base import times
from meshcron.cli.base.failures import Failure
from meshcron.text import durations

NOON_US = 1_769_860_800_000_000
"""2026-01-31T12:00:00Z, in microseconds."""

LAST_US = 253_402_300_799_000_000
"""The latest supported time, 9999-12-31T23:59:59Z, in microseconds."""


@pytest.mark.parametrize(
    ("text", "instant_us"),
    [
        ("2026-01-31T12:00:00Z", NOON_US),
        ("2026-01-31T12:00:00.5Z", NOON_US + 500_000),
        ("2026-01-31T12:00:00.000001Z", NOON_US + 1),
        ("2026-01-31T12:00:00.123456789Z", NOON_US + 123_456),
        ("9999-12-31T23:59:59Z", LAST_US),
        ("0001-01-01T00:00:00Z", None),
        ("2026-02-30T12:00:00Z", None),
        ("soon", None),
        ("", None),
        (None, None),
        (5, None),
    ],
)
def test_api_timestamps_are_parsed_to_the_microsecond(text: object, instant_us: int | None) -> None:
    """The API's zero time and invalid values are parsed as None."""
    assert times.read(text) == instant_us


@given(st.integers(1, LAST_US))
def test_a_timestamp_survives_formatting_and_parsing(instant_us: int) -> None:
    assert times.read(times.iso(instant_us)) == instant_us


@pytest.mark.parametrize(
    ("length_us", "text"),
    [
        (0, "0ms"),
        (350_000, "350ms"),
        (1_000_000, "1s"),
        (1_500_000, "1.5s"),
        (9_990_000, "10.0s"),
        (42_400_000, "42s"),
        (60_000_000, "1m"),
        (185_000_000, "3m 5s"),
        (3_600_000_000, "1h"),
        (3_605_000_000, "1h"),
        (86_400_000_000 * 2 + 3_600_000_000 * 4, "2d 4h"),
        (86_400_000_000 * 400, "400d"),
    ],
)
def test_a_duration_is_shown_with_at_most_two_units(length_us: int, text: str) -> None:
    assert durations.compact(length_us) == text


@pytest.mark.parametrize(
    ("distance_us", "text"),
    [(0, "now"), (400_000, "now"), (-400_000, "now"), (180_000_000, "in 3m"), (-7_500_000_000, "2h 5m ago")],
)
def test_a_relative_time_is_shown_as_future_past_or_now(distance_us: int, text: str) -> None:
    """A future time is shown as "in 3m", a past time as "2h 5m ago", and a time close to the present as "now"."""
    assert times.relative(NOON_US + distance_us, NOON_US) == text


def test_an_absolute_time_is_local_unless_utc_is_requested(monkeypatch: pytest.MonkeyPatch) -> None:
    """A time in UTC has the suffix Z. The last second of the year 9999 is shown in UTC, because it is out of range in
    Tokyo."""
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    time.tzset()
    try:
        assert times.absolute(NOON_US, utc=False) == "2026-01-31 21:00:00"
        assert times.absolute(NOON_US, utc=True) == "2026-01-31 12:00:00Z"
        assert times.absolute(LAST_US, utc=False) == "9999-12-31 23:59:59Z"
    finally:
        monkeypatch.undo()
        time.tzset()


@pytest.mark.parametrize(
    ("text", "ahead", "instant"),
    [
        ("90m", False, "2026-01-31T10:30:00Z"),
        ("1w", False, "2026-01-24T12:00:00Z"),
        ("2h 5m ago", False, "2026-01-31T09:55:00Z"),
        ("2 weeks ago", False, "2026-01-17T12:00:00Z"),
        ("in 3 days", True, "2026-02-03T12:00:00Z"),
        ("1w", True, "2026-02-07T12:00:00Z"),
        ("yesterday", False, "2026-01-29T23:00:00Z"),
        ("Yesterday 20:00", False, "2026-01-30T19:00:00Z"),
        ("today", False, "2026-01-30T23:00:00Z"),
        ("tomorrow", True, "2026-01-31T23:00:00Z"),
        ("friday", False, "2026-01-29T23:00:00Z"),
        ("friday", True, "2026-02-05T23:00:00Z"),
        ("20:00", False, "2026-01-30T19:00:00Z"),
        ("20:00", True, "2026-01-31T19:00:00Z"),
        ("9:30:15", False, "2026-01-31T08:30:15Z"),
        ("2026-01-18", False, "2026-01-17T23:00:00Z"),
        ("2026-07-18 20:00", True, "2026-07-18T18:00:00Z"),
        ("2026-07-18T20:00", True, "2026-07-18T18:00:00Z"),
        ("2030-01-01T00:00:00+05:00", False, "2029-12-31T19:00:00Z"),
        ("2030-01-01T00:00:00.5Z", False, "2030-01-01T00:00:00.500000Z"),
    ],
)
@pytest.mark.parametrize("here", ["Europe/Berlin"], indirect=True)
def test_informal_times_are_parsed_in_the_local_time_zone(here: str, text: str, ahead: bool, instant: str) -> None:
    """The test's current time is a Saturday at 13:00 in Berlin. Each text that a user may type after `--since` must
    give the expected instant."""
    assert times.instant("--since", text, NOON_US, ahead=ahead) == instant


def test_typed_times_are_in_utc_with_the_utc_option() -> None:
    """`--utc` applies to the times that the user types, as well as to those that are printed."""
    assert times.instant("--since", "2026-01-18", NOON_US, utc=True) == "2026-01-18T00:00:00Z"
    assert times.instant("--since", "11:00", NOON_US, utc=True) == "2026-01-31T11:00:00Z"


@pytest.mark.parametrize(
    "text",
    ["", "5", "soon", "soon 20:00", "25:00", "2026-02-30", "2026-01-18 25:00", "1w2", ":", "2 5m", "ago", "in 2h"],
)
def test_an_invalid_time_is_refused_with_examples(text: str) -> None:
    """The error names the option and shows examples of valid times."""
    with pytest.raises(Failure, match=r'--since: ".*" is not a time. Try: 2h, yesterday'):
        times.instant("--since", text, NOON_US)


def test_a_past_time_is_refused_where_a_future_time_is_expected() -> None:
    """`--starts-at "2 days ago"` must not be read as "in 2 days"."""
    with pytest.raises(Failure, match="is not a time"):
        times.instant("--starts-at", "2 days ago", NOON_US, ahead=True)


@pytest.mark.usefixtures("any_time_t")
@pytest.mark.parametrize("here", ["Europe/Berlin"], indirect=True)
def test_a_local_time_after_2038_can_be_typed_and_is_shown(here: str) -> None:
    typed = times.instant("--until", "2099-07-01 12:00", NOON_US, ahead=True)
    assert typed == "2099-07-01T10:00:00Z"
    assert times.absolute(times.read(typed) or 0, utc=False) == "2099-07-01 12:00:00"


@pytest.mark.usefixtures("any_time_t")
@pytest.mark.parametrize("here", ["America/Los_Angeles"], indirect=True)
@pytest.mark.parametrize(
    ("text", "instant"),
    [
        ("9999-12-31 23:59", "9999-12-31T23:59:59Z"),
        ("9999-12-31T23:59:59-12:00", "9999-12-31T23:59:59Z"),
        ("9999-12-31 15:59", "9999-12-31T23:59:00Z"),
    ],
)
def test_an_end_after_9999_in_utc_becomes_the_latest_time_of_the_api(here: str, text: str, instant: str) -> None:
    assert times.instant("--until", text, NOON_US, ahead=True) == instant


@pytest.mark.parametrize("here", ["UTC", "Asia/Tokyo", "America/Los_Angeles"], indirect=True)
@pytest.mark.parametrize("text", ["0001-01-01", "0001-01-01T00:00:00Z", "0999-06-01 12:00"])
def test_a_time_before_the_year_1000_is_a_usage_error(here: str, text: str) -> None:
    with pytest.raises(Failure, match=f'--until: "{text}" is before 1970. Try: 30d'):
        times.instant("--until", text, NOON_US, ahead=True)
