"""Formatting and parsing of timestamps and durations."""

from __future__ import annotations

import random
from datetime import date, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshcron.domain.constants import SECOND_US
from meshcron.service.schema.fields import duration
from meshcron.text.durations import go_format
from meshcron.text.times import LAST, NEVER, WALL_US_MAX, day_of, instant_text, instant_us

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
        ("2026-12-20T11:00:00,5+01:00", 1_797_760_800 * SECOND_US + 500_000),
        ("2026-12-19 24:00", 1_797_724_800 * SECOND_US),
        (" 2026-12-20 ", 1_797_724_800 * SECOND_US),
        ("9999-12-31T23:59:59-23:59", WALL_US_MAX),
    ],
)
def test_timestamp_is_parsed_with_any_offset_and_up_to_nine_decimals(text: str, wall_us: int) -> None:
    assert instant_us(text) == wall_us


@pytest.mark.parametrize(
    "text",
    [
        "",
        "now",
        "2030-01-01T00",
        "2030-01-01+01:00",
        "01/02/2030",
        "2030-01-01 08:00 PM",
        "2030-01-01 08:00 CET",
        "2030-01-01T00:00+01:75",
        "2030-01-01T00:00.5Z",
        "2030-13-01T00:00:00Z",
        "2030-02-30T00:00:00Z",
        "2030-01-01T24:00:01Z",
        "2030-01-01T00:00:61Z",
        "2030-01-01T00:00:00+25:00",
        "1969-12-31T23:59:59Z",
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


CLOCK_CHANGES = [
    ("UTC", date(2027, 2, 3)),
    ("Asia/Kathmandu", date(2040, 2, 29)),
    ("Europe/Berlin", date(2026, 3, 29)),
    ("Europe/Berlin", date(2026, 10, 25)),
    ("America/Havana", date(2025, 3, 9)),  # the day has no midnight
    ("America/Havana", date(2025, 11, 2)),  # it has two
    ("America/Santiago", date(2025, 4, 5)),  # its last hour repeats
    ("America/Nuuk", date(2025, 3, 29)),  # its last hour is skipped
    ("Australia/Lord_Howe", date(2025, 10, 5)),  # by half an hour
    ("Pacific/Apia", date(2011, 12, 29)),  # the next day is skipped
]

QUARTER_HOUR_S = 900


def clock_readings(zone: ZoneInfo, day: date) -> dict[int, datetime]:
    """What the clocks of a zone show at each quarter of an hour around a day, by Unix time."""
    midnight = (day - date(1970, 1, 1)).days * 86_400
    around = range(midnight - 86_400, midnight + 3 * 86_400, QUARTER_HOUR_S)
    return {seconds: datetime.fromtimestamp(seconds, zone).replace(tzinfo=None) for seconds in around}


def any_spelling(rng: random.Random, reading: datetime) -> str:
    day = rng.choice([f"{reading:%F}", f"{reading.year}-{reading.month}-{reading.day}"])
    hour = rng.choice([f"{reading:%H}", str(reading.hour)])
    return f"{day}{rng.choice('Tt ')}{hour}:{reading:%M}{rng.choice(['', ':00', ':00.000'])}"


@pytest.mark.parametrize(("name", "day"), CLOCK_CHANGES)
def test_a_date_covers_exactly_the_time_in_which_the_clocks_show_it(name: str, day: date) -> None:
    zone = ZoneInfo(name)
    on_day = [seconds for seconds, reading in clock_readings(zone, day).items() if reading.date() == day]
    for is_end, seconds in ((False, on_day[0]), (True, on_day[-1] + QUARTER_HOUR_S - 1)):
        assert instant_us(day.isoformat(), zone, is_end=is_end) == seconds * SECOND_US
        assert day_of(seconds * SECOND_US, zone, is_end=is_end) == day
        assert day_of((seconds + 1) * SECOND_US, zone, is_end=is_end) is None


@pytest.mark.parametrize(("name", "day"), CLOCK_CHANGES)
def test_a_time_in_any_spelling_is_the_first_instant_at_which_the_clocks_reach_it(name: str, day: date) -> None:
    rng, zone = random.Random(f"{name} {day}"), ZoneInfo(name)
    readings = clock_readings(zone, day)
    for quarter in range(2 * 96):
        typed = datetime.fromisoformat(day.isoformat()) + timedelta(seconds=quarter * QUARTER_HOUR_S)
        first = next(seconds for seconds, reading in readings.items() if reading >= typed)
        text = any_spelling(rng, typed)
        assert instant_us(text, zone, is_end=rng.random() < 0.5) == first * SECOND_US, text


@pytest.mark.parametrize(("name", "day"), CLOCK_CHANGES)
def test_an_offset_in_any_spelling_overrides_the_zone(name: str, day: date) -> None:
    rng = random.Random(f"{name} {day}")
    for seconds in rng.sample(sorted(clock_readings(ZoneInfo(name), day)), 50):
        moment = datetime.fromtimestamp(seconds, ZoneInfo(name))
        offsets = [f"{moment:%z}", f"{moment:%:z}", f"{moment:%:z}".removesuffix(":00")]
        offset = rng.choice(offsets if moment.utcoffset() else [*offsets, "Z", "z", "UTC"])
        text = any_spelling(rng, moment) + rng.choice(["", " "]) + offset
        assert instant_us(text, ZoneInfo("Asia/Tokyo")) == seconds * SECOND_US, text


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
