"""Formatting and parsing of timestamps and durations."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshcron.domain.constants import SECOND_US
from meshcron.service.schema.fields import duration
from meshcron.text.durations import go_format
from meshcron.text.times import LAST, NEVER, WALL_US_MAX, instant_text, instant_us

DAY_US = 86_400 * SECOND_US


@pytest.mark.parametrize(
    ("wall_us", "text"),
    [
        (0, NEVER),
        (-5, NEVER),
        (1, "1970-01-01T00:00:00.000001Z"),
        (1_325_419_200 * SECOND_US, "2012-01-01T12:00:00Z"),
        (1_325_419_200 * SECOND_US + 500_000, "2012-01-01T12:00:00.500000Z"),
        (WALL_US_MAX, LAST),
        (WALL_US_MAX * 2, LAST),
    ],
)
def test_timestamp_is_formatted_as_rfc_3339_in_utc(wall_us: int, text: str) -> None:
    """A time of zero or less means "never", and is written as Go's zero time."""
    assert instant_text(wall_us) == text


@pytest.mark.parametrize(
    ("text", "wall_us"),
    [
        (NEVER, 0),
        ("1970-01-01T00:00:00Z", 0),
        ("1970-01-01t00:00:01z", SECOND_US),
        ("1970-01-01 01:00:01+01:00", SECOND_US),
        ("1969-12-31T23:00:01-01:00", SECOND_US),
        ("1970-01-01T00:00:00.5Z", 500_000),
        ("1970-01-01T00:00:00.123456789Z", 123_456),
        (LAST, WALL_US_MAX),
        ("2026-12-20T10:00", 1_797_760_800 * SECOND_US),
        ("2026-12-20 10:00:01", 1_797_760_801 * SECOND_US),
        ("2026-12-20T10:00:00.5", 1_797_760_800 * SECOND_US + 500_000),
        ("2026-12-20T11:00+01:00", 1_797_760_800 * SECOND_US),
    ],
)
def test_timestamp_is_parsed_with_any_offset_and_up_to_nine_decimals(text: str, wall_us: int) -> None:
    """A time without an offset, as Dkron's web page sends it, is taken as UTC."""
    assert instant_us(text) == wall_us


@pytest.mark.parametrize(
    "text",
    [
        "",
        "now",
        "2030-01-01",
        "2030-01-01T00",
        "2030-01-01T00:00.5Z",
        "2030-01-01T00:00:00+01",
        "2030-13-01T00:00:00Z",
        "2030-02-30T00:00:00Z",
        "2030-01-01T24:00:01Z",
        "2030-01-01T00:00:61Z",
        "2030-01-01T00:00:00+25:00",
        "1969-12-31T23:59:59Z",
        "9999-12-31T23:59:59-23:59",
        "2030-01-31T123:00:00Z",
        "٢٠٣٠-01-01T00:00:00Z",
        "0000-01-01T00:00:00Z",
        "2030-01-01T00:00:00Zjunk",
    ],
)
def test_malformed_or_out_of_range_timestamp_is_rejected(text: str) -> None:
    with pytest.raises(
        ValueError, match=r"^(is not a time like 2030|is not a time: there is no such|lies before 1970)"
    ):
        instant_us(text)


@given(st.integers(1, WALL_US_MAX))
def test_timestamps_round_trip_through_text(wall_us: int) -> None:
    assert instant_us(instant_text(wall_us)) == wall_us


@pytest.mark.parametrize(
    ("us", "text"),
    [
        (0, "0s"),
        (1, "1us"),
        (20_000, "20ms"),
        (1_500_000, "1.5s"),
        (10 * SECOND_US, "10s"),
        (60 * SECOND_US, "1m0s"),
        (5_400 * SECOND_US, "1h30m0s"),
        (DAY_US + 1, "24h0m0.000001s"),
    ],
)
def test_duration_is_formatted_as_in_go(us: int, text: str) -> None:
    assert go_format(us) == text


@given(st.integers(0, 365 * DAY_US))
def test_durations_round_trip_through_text(us: int) -> None:
    assert duration(go_format(us), "timeout") == us
