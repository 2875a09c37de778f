"""Handles daylight saving: what the clocks of a time zone show at an instant, and when they show a given time.

An *instant* is a whole number of Unix seconds. A *reading* is what a wall clock shows, as the number of seconds since
1970-01-01 00:00:00 on that clock. Readings can be compared and counted like instants. But where a zone changes its
offset, some readings never appear (a gap, in spring), and some appear twice (an overlap, in autumn).
"""

from __future__ import annotations

import re
from datetime import date, datetime, tzinfo
from functools import lru_cache
from typing import Final, NamedTuple, Protocol
from zoneinfo import ZoneInfo

from meshcron.core.schedule.cron import SHOWN_CHARACTERS_MAX
from meshcron.errors import InvalidSchedule

DAY_S = 86_400

# The names of the tz database are paths of such words. Its folder holds more that is of no use to a cluster: `right/`
# counts leap seconds, `posix/` repeats the rest, and `localtime` and `posixrules` differ from machine to machine.
_ZONE_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_+-]{0,31}(?:/[A-Za-z0-9_+-]{1,31}){0,2}")
_ZONE_REFUSED = re.compile(r"(?:right/|posix/|localtime$|posixrules$|Factory$)")

_HINT = "a name of the tz database, such as Europe/Berlin or UTC"
EPOCH_ORDINAL = date(1970, 1, 1).toordinal()

EPOCH_WEEKDAY = 3
"""The weekday of 1970-01-01, where Monday is 0."""

# The tz database has 599 names, and a cluster uses a few of them. One clock takes a few kilobytes.
_CLOCKS_MAX = 128


class Surroundings(NamedTuple):
    """The offsets of a zone a day before and a day after a reading, in seconds east of UTC. If they differ, `at` is the
    first instant of the new offset."""

    before: int
    after: int
    at: int

    def repeats(self, reading: int) -> bool:
        """Whether the clock shows this reading twice, because it is put back."""
        return self.at + self.after <= reading < self.at + self.before

    def instants(self, reading: int) -> tuple[int, ...]:
        """The instants at which the clock shows the reading, in order: one, two, or none if the clock skips it."""
        if self.before == self.after:
            return (reading - self.before,)
        early, late = reading - self.before, reading - self.after
        if early < self.at:
            return (early, late) if late >= self.at else (early,)
        return (late,) if late >= self.at else ()

    def first(self, reading: int) -> int:
        """The first instant that shows the reading; the end of the gap if none does."""
        instants = self.instants(reading)
        return instants[0] if instants else self.at


class WallClock:
    """The clock of one zone. It relies on this: no zone changes its offset twice within two days. In the tz database of
    2025, the closest two changes since 1970 are 6.96 days apart (Recife, October 2000). A test checks that."""

    __slots__ = ("_zone", "name")

    def __init__(self, name: str, zone: tzinfo) -> None:
        self.name = name
        self._zone = zone

    def offset(self, instant: int) -> int:
        """The offset at this instant, in seconds east of UTC. The instant lies in the years 1 to 9998."""
        offset = datetime.fromtimestamp(instant, self._zone).utcoffset()
        return 0 if offset is None else offset.days * DAY_S + offset.seconds

    def reading(self, instant: int) -> int:
        """What the clock shows at this instant."""
        return instant + self.offset(instant)

    def near(self, reading: int) -> Surroundings:
        """The offsets around a reading, and where they change. Every offset is less than a day. So whatever shows the
        reading, or skips or repeats it, happens within a day of the instant that has the same number."""
        old, new = reading - DAY_S, reading + DAY_S
        before, after = self.offset(old), self.offset(new)
        if before == after:
            return Surroundings(before, after, new)
        while new - old > 1:
            middle = (old + new) // 2
            if self.offset(middle) == before:
                old = middle
            else:
                new = middle
        return Surroundings(before, after, new)


@lru_cache(maxsize=_CLOCKS_MAX)
def wall_clock(name: str) -> WallClock:
    """The clock of a zone of the tz database (`Europe/Berlin`). The machine's tz data is read once for each zone.

    Raises InvalidSchedule(field="timezone"), with column 0, for an unknown name, and for one that means another zone on
    each machine.
    """
    shown = ascii(name if len(name) <= SHOWN_CHARACTERS_MAX else name[:SHOWN_CHARACTERS_MAX] + "...")
    if _ZONE_REFUSED.match(name):
        raise InvalidSchedule(f"{shown} does not mean the same on every agent", _HINT, field="timezone")
    zone = _load(name)
    if zone is None:
        near = next((spelt for spelt in (name.upper(), name.title()) if _load(spelt)), "")
        hint = f"did you mean {near}?" if near else _HINT
        raise InvalidSchedule(f"no time zone is called {shown}", hint, field="timezone")
    return WallClock(name, zone)


def _load(name: str) -> ZoneInfo | None:
    """The time zone of that name. None = it is unknown (KeyError), no zone (ValueError) or a folder (OSError)."""
    if not _ZONE_NAME.fullmatch(name):
        return None
    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        return None


FIRST_S: Final = 0
"""No tick comes before 1970."""

END_S: Final = 250_246_627_200
"""No tick comes from the year 9900 on. Dates end with the year 9999, and a calendar may search 50 years ahead."""

# A job that follows real time never fires if so many matches in a row fall into gaps. Gaps are half a year apart, so
# any other job has a match outside them sooner.
_GAPS_IN_A_ROW_MAX: Final = 16


class ReadingFinder(Protocol):
    def next(self, reading: int) -> int | None:
        """The first matching reading after this one; None = nothing ever matches."""

    def previous(self, reading: int) -> int | None:
        """The last matching reading before this one; None = nothing ever matches."""


def next_slot(clock: WallClock, calendar: ReadingFinder, instant: int) -> int | None:
    """The first tick of a fixed-time job after the instant. One search from what the clock shows is enough, as later
    slots never come at earlier instants. When the clock shows an hour again, all slots of that hour are over."""
    slot = calendar.next(_shown_so_far(clock, instant))
    return None if slot is None else clock.near(slot).first(slot)


def latest_slot(clock: WallClock, calendar: ReadingFinder, instant: int) -> int | None:
    """The last tick of a fixed-time job at or before the instant."""
    slot = calendar.previous(_shown_so_far(clock, instant) + 1)
    return None if slot is None else clock.near(slot).first(slot)


def _shown_so_far(clock: WallClock, instant: int) -> int:
    """The highest reading that the clock has shown up to this instant, also where it was just put back."""
    reading = clock.reading(instant)
    around = clock.near(reading)
    again = around.repeats(reading) and instant >= around.at
    return around.at + around.before - 1 if again else reading


def next_match(clock: WallClock, calendar: ReadingFinder, instant: int) -> int | None:
    """The first tick after the instant, for a job that follows real time. This is the next match, unless the clock
    skips it, or is put back before it and shows an earlier match again."""
    reading = clock.reading(instant)
    around = clock.near(reading)
    match = calendar.next(reading)
    if around.repeats(reading) and instant < around.at and (match is None or match >= around.at + around.before):
        match = calendar.next(around.at + around.after - 1)
    for _ in range(_GAPS_IN_A_ROW_MAX):
        if match is None or match >= END_S + DAY_S:
            return None
        there = clock.near(match)
        for candidate in there.instants(match):
            if candidate > instant:
                return candidate
        match = calendar.next(there.at + there.after - 1)
    return None


def latest_match(clock: WallClock, calendar: ReadingFinder, instant: int) -> int | None:
    """The last tick at or before the instant, for a job that follows real time: the mirror image of `next_match`."""
    reading = clock.reading(instant)
    around = clock.near(reading)
    match = calendar.previous(reading + 1)
    if around.repeats(reading) and instant >= around.at and (match is None or match < around.at + around.after):
        match = calendar.previous(around.at + around.before)
    for _ in range(_GAPS_IN_A_ROW_MAX):
        if match is None or match < FIRST_S - DAY_S:
            return None
        there = clock.near(match)
        for candidate in reversed(there.instants(match)):
            if candidate <= instant:
                return candidate
        match = calendar.previous(there.at + there.before)
    return None
