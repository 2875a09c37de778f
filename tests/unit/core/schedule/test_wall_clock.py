"""Conversion between instants and local times in a time zone, also where its clocks change."""

from __future__ import annotations

import importlib.resources
import struct
import zoneinfo
from calendar import timegm
from itertools import pairwise
from pathlib import Path

import pytest

from meshcron.core.schedule.wall_clock import DAY_S, WallClock, wall_clock
from meshcron.errors import InvalidSchedule

HOUR_S = 3600


def at(text: str) -> int:
    """Convert text such as `2026-03-29 01:00:00` to seconds, for use as an instant or as a local time."""
    date, _, clock = text.partition(" ")
    year, month, day = map(int, date.split("-"))
    return timegm((year, month, day, *map(int, clock.split(":"))))


def test_a_local_time_on_an_ordinary_day_has_one_instant() -> None:
    """Noon in Berlin in January is 11:00 UTC."""
    clock = wall_clock("Europe/Berlin")
    reading = at("2026-01-10 12:00:00")
    assert clock.near(reading).instants(reading) == (at("2026-01-10 11:00:00"),)
    assert clock.near(reading).first(reading) == at("2026-01-10 11:00:00")
    assert clock.reading(at("2026-01-10 11:00:00")) == reading
    assert not clock.near(reading).repeats(reading)


def test_a_local_time_in_a_daylight_saving_gap_has_no_instant() -> None:
    """On 29 March 2026, Berlin goes from 01:59:59 to 03:00:00. The first instant after the skipped 02:30 is 03:00."""
    around = wall_clock("Europe/Berlin").near(at("2026-03-29 02:30:00"))
    change = at("2026-03-29 01:00:00")
    assert (around.before, around.after, around.at) == (HOUR_S, 2 * HOUR_S, change)
    assert around.instants(at("2026-03-29 02:30:00")) == ()
    assert around.first(at("2026-03-29 02:30:00")) == change
    assert around.instants(at("2026-03-29 01:59:59")) == (change - 1,)
    assert around.instants(at("2026-03-29 02:00:00")) == ()
    assert around.instants(at("2026-03-29 02:59:59")) == ()
    assert around.instants(at("2026-03-29 03:00:00")) == (change,)


def test_a_repeated_local_time_has_two_instants() -> None:
    """On 25 October 2026 Berlin shows 02:00:00 to 02:59:59 twice."""
    around = wall_clock("Europe/Berlin").near(at("2026-10-25 02:30:00"))
    change = at("2026-10-25 01:00:00")
    assert (around.before, around.after, around.at) == (2 * HOUR_S, HOUR_S, change)
    assert around.instants(at("2026-10-25 02:30:00")) == (change - HOUR_S // 2, change + HOUR_S // 2)
    assert around.instants(at("2026-10-25 01:59:59")) == (change - HOUR_S - 1,)
    assert around.instants(at("2026-10-25 02:00:00")) == (change - HOUR_S, change)
    assert around.instants(at("2026-10-25 03:00:00")) == (change + HOUR_S,)
    twice = ("2026-10-25 02:00:00", "2026-10-25 02:59:59")
    once = ("2026-10-25 01:59:59", "2026-10-25 03:00:00")
    assert [around.repeats(at(reading)) for reading in (*twice, *once)] == [True, True, False, False]


def test_a_local_time_on_a_day_that_its_time_zone_skipped_does_not_exist() -> None:
    """Samoa went from 29 directly to 31 December 2011. A local time on 30 December therefore matches no instant."""
    around = wall_clock("Pacific/Apia").near(at("2011-12-30 12:00:00"))
    change = at("2011-12-30 10:00:00")
    assert (around.before, around.after, around.at) == (-10 * HOUR_S, 14 * HOUR_S, change)
    assert around.instants(at("2011-12-30 12:00:00")) == ()
    assert around.first(at("2011-12-30 00:00:00")) == change
    assert around.instants(at("2011-12-29 23:59:59")) == (change - 1,)
    assert around.instants(at("2011-12-31 00:00:00")) == (change,)


@pytest.mark.parametrize("name", ["UTC", "Europe/Berlin", "Etc/GMT+12", "America/Argentina/Buenos_Aires", "EST5EDT"])
def test_tz_database_names_are_accepted_and_their_clocks_cached(name: str) -> None:
    assert wall_clock(name).name == name
    assert wall_clock(name) is wall_clock(name)


@pytest.mark.parametrize(
    ("name", "why", "hint"),
    [
        ("localtime", "'localtime' is not the same time zone on every machine", "use a name from the tz database"),
        ("posixrules", "'posixrules' is not the same time zone on every machine", "use a name from the tz database"),
        ("right/Europe/Berlin", "'right/Europe/Berlin' is not the same time zone on every machine", "use a name from"),
        ("europe/berlin", "unknown time zone 'europe/berlin'", "did you mean Europe/Berlin?"),
        ("utc", "unknown time zone 'utc'", "did you mean UTC?"),
        ("Local", "unknown time zone 'Local'", "use a name from the tz database"),
        ("Europe", "unknown time zone 'Europe'", "use a name from the tz database"),
        ("Europe/", "unknown time zone 'Europe/'", "use a name from the tz database"),
        ("+02:00", "unknown time zone '+02:00'", "use a name from the tz database"),
        ("../../etc/passwd", "unknown time zone '../../etc/passwd'", "use a name from the tz database"),
        ("/etc/localtime", "unknown time zone '/etc/localtime'", "use a name from the tz database"),
        ("tzdata.zi", "unknown time zone 'tzdata.zi'", "use a name from the tz database"),
        ("leapseconds", "unknown time zone 'leapseconds'", "use a name from the tz database"),
        ("UTC\0", "unknown time zone 'UTC\\x00'", "use a name from the tz database"),
        ("\ud800", "unknown time zone '\\ud800'", "use a name from the tz database"),
        ("A" * 10_000, "unknown time zone '" + "A" * 40 + "...'", "use a name from the tz database"),
    ],
)
def test_an_invalid_time_zone_name_is_rejected(name: str, why: str, hint: str) -> None:
    """Unknown names and file paths are rejected. So are names such as `localtime`, whose meaning differs between
    machines. The error refers to the field `timezone`."""
    with pytest.raises(InvalidSchedule) as refused:
        wall_clock(name)
    assert (refused.value.field, refused.value.why, refused.value.column) == ("timezone", why, 0)
    assert refused.value.hint.startswith(hint)


def changes(name: str) -> list[int]:
    """The instants at which a zone changes its offset, as its TZif file lists them (RFC 8536, version 2 block)."""
    paths = [Path(directory) / name for directory in zoneinfo.TZPATH]
    found = next((path for path in paths if path.is_file()), None)
    data = found.read_bytes() if found else importlib.resources.files("tzdata.zoneinfo").joinpath(name).read_bytes()
    isutc, isstd, leap, times, types, letters = struct.unpack(">6l", data[20:44])
    start = 44 + times * 5 + types * 6 + letters + leap * 8 + isstd + isutc
    *_, times, types, _ = struct.unpack(">6l", data[start + 20 : start + 44])
    instants = struct.unpack(f">{times}q", data[start + 44 : start + 44 + 8 * times])
    kinds = data[start + 44 + 8 * times : start + 44 + 9 * times]
    table = data[start + 44 + 9 * times :]
    offsets = [struct.unpack(">l", table[6 * kind : 6 * kind + 4])[0] for kind in range(types)]
    seen = [offsets[0], *(offsets[kind] for kind in kinds)]
    return [instant for instant, (old, new) in zip(instants, pairwise(seen), strict=True) if old != new]


def test_no_time_zone_changes_its_clocks_twice_within_two_days() -> None:
    """`WallClock` assumes that the clock changes of a time zone are more than two days apart. This holds for every
    installed zone since 1970."""
    gaps = {}
    for name in zoneinfo.available_timezones() - {"localtime"}:
        instants = [instant for instant in changes(name) if instant > 0]
        gaps[name] = min((later - earlier for earlier, later in pairwise(instants)), default=10 * DAY_S)
    assert len(gaps) > 400
    # The closest known changes are 6.96 days apart.
    assert min(gaps.values()) > 4 * DAY_S


@pytest.mark.parametrize("name", ["Australia/Lord_Howe", "Africa/Casablanca", "Asia/Gaza", "America/Recife"])
def test_every_clock_change_in_the_time_zone_database_is_found(name: str) -> None:
    """For each clock change of four unusual time zones, `WallClock` finds the exact second, and the UTC offsets before
    and after it."""
    clock: WallClock = wall_clock(name)
    listed = [instant for instant in changes(name) if instant > 0]
    assert len(listed) > 10
    for instant in listed:
        around = clock.near(clock.reading(instant))
        assert around.at == instant
        assert (around.before, around.after) == (clock.offset(instant - 1), clock.offset(instant))
