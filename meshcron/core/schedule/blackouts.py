"""Parses a job's blackout windows, such as `Mon-Fri 08:00-18:00`, and finds when a window ends."""

from __future__ import annotations

import re
from datetime import date
from functools import lru_cache

from msgspec import Struct

from meshcron.core.schedule.wall_clock import DAY_S, EPOCH_ORDINAL, EPOCH_WEEKDAY, wall_clock
from meshcron.domain.constants import SECOND_US
from meshcron.errors import InvalidRequest

WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")

EXAMPLES = "Mon-Fri 08:00-18:00, 22:00-06:00 or 2026-12-24..2027-01-02"

_NO_LAST_DAY = 1 << 62
_TIMES = re.compile(r"(.*?)\s*\b(\d{1,2}):(\d\d)-(\d{1,2}):(\d\d)", re.ASCII)
_DATES = re.compile(r"(\d{4}-\d\d-\d\d)(?:(?:\.\.|-|/)(\d{4}-\d\d-\d\d))?", re.ASCII)
_JOINTS = re.compile(r"\s*(\.\.|[-,/])\s*")
_DASHES = str.maketrans("\u2013\u2014\u2212", "---")


class BlackoutWindow(Struct, frozen=True):
    """A recurring time range in which a job does not run. If `end` is before `begin`, it extends into the next day."""

    weekdays: frozenset[int]
    first: int
    last: int
    """The first and last day, inclusive, as days since 1970-01-01."""
    begin: int
    end: int
    """The start and end time, as seconds since midnight in local time."""

    @property
    def is_weekly(self) -> bool:
        """Whether it repeats every week, unlike a window with dates."""
        return self.last == _NO_LAST_DAY

    def end_at(self, reading: int) -> int | None:
        """Return when this window ends, if the local time `reading` is inside it; otherwise None.

        Both times are local, in seconds since 1970-01-01.
        """
        day, second = divmod(reading, DAY_S)
        if self.begin < self.end:
            return day * DAY_S + self.end if self._is_on(day) and self.begin <= second < self.end else None
        if self._is_on(day) and second >= self.begin:
            return (day + 1) * DAY_S + self.end
        return day * DAY_S + self.end if self._is_on(day - 1) and second < self.end else None

    def _is_on(self, day: int) -> bool:
        return self.first <= day <= self.last and (day + EPOCH_WEEKDAY) % 7 in self.weekdays


def blackout_end(texts: tuple[str, ...], timezone: str, wall_us: int) -> tuple[str, int] | None:
    """Return the blackout window that contains `wall_us` and the time at which it ends, or None if there is none."""
    instant, clock = wall_us // SECOND_US, wall_clock(timezone or "UTC")
    reading = clock.reading(instant)
    for text in texts:
        end = read_window(text).end_at(reading)
        if end is not None:
            return text, max(clock.near(end).first(end), instant + 1) * SECOND_US
    return None


@lru_cache(maxsize=4096)
def read_window(text: str) -> BlackoutWindow:
    """Parse a blackout window: days, times, or both. Raises InvalidRequest for the field `blackout`."""
    words = _JOINTS.sub(r"\1", text.translate(_DASHES).strip())
    times = _TIMES.fullmatch(words)
    days = times[1] if times else words
    begin, end = (_seconds(times[2], times[3], text), _seconds(times[4], times[5], text)) if times else (0, DAY_S)
    if begin == end or not words:
        raise _wrong(text, "has a length of zero" if words else "is empty")
    if dates := _DATES.fullmatch(days):
        first, last = _day(dates[1], text), _day(dates[2] or dates[1], text)
        if last < first:
            raise _wrong(text, "ends before it begins")
        return BlackoutWindow(frozenset(range(7)), first, last, begin, end)
    return BlackoutWindow(_weekdays(days, text), 0, _NO_LAST_DAY, begin, end)


def _weekdays(words: str, text: str) -> frozenset[int]:
    if not words:
        return frozenset(range(7))
    found: set[int] = set()
    for part in words.lower().split(","):
        first, dash, last = part.partition("-")
        begin = _weekday(first, text)
        length = (_weekday(last, text) - begin) % 7 if dash else 0
        found |= {(begin + at) % 7 for at in range(length + 1)}
    return frozenset(found)


def _weekday(word: str, text: str) -> int:
    found = [at for at, name in enumerate(WEEKDAYS) if len(word) >= 2 and name.startswith(word)]
    if len(found) != 1:
        raise _wrong(text, f"has {word[:20]!a} where a day of the week should be" if word else "lacks a day")
    return found[0]


def _seconds(hour: str, minute: str, text: str) -> int:
    second = int(hour) * 3600 + int(minute) * 60
    if int(minute) > 59 or second > DAY_S:
        raise _wrong(text, f"has the invalid time {hour}:{minute}")
    return second


def _day(word: str, text: str) -> int:
    try:
        return date.fromisoformat(word).toordinal() - EPOCH_ORDINAL
    except ValueError:
        raise _wrong(text, f"has the invalid date {word}") from None


def _wrong(text: str, why: str) -> InvalidRequest:
    return InvalidRequest("blackout", f"{text[:60]!a} {why}", f"use a period such as {EXAMPLES}")
