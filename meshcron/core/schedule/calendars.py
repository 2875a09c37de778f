"""Reads calendars: lists of days on which jobs do not run, as people save them. Pure.

A file is a list of dates (date_lists.py), or iCalendar (icalendar.py).
"""

from __future__ import annotations

import json
from bisect import bisect_right
from datetime import date, timedelta
from functools import lru_cache

from msgspec import Struct

from meshcron.core.schedule.date_lists import EXAMPLES, read_date_list
from meshcron.core.schedule.icalendar import Days, is_icalendar, read_icalendar
from meshcron.core.schedule.wall_clock import DAY_S, wall_clock
from meshcron.errors import InvalidRequest

SECOND_US = 1_000_000
NAME_CHARS_MAX = 60
"""Characters of the name of a day that are kept."""

_EPOCH = date(1970, 1, 1).toordinal()


class Calendar(Struct, frozen=True):
    """Days, as days since 1970-01-01 with the last day of each and its name, in order."""

    firsts: tuple[int, ...]
    lasts: tuple[int, ...]
    names: tuple[str, ...]

    def find(self, day: int) -> tuple[str, int] | None:
        """The name of a day of the calendar, and the last day of the same name; None = it is not in the calendar."""
        at = bisect_right(self.firsts, day) - 1
        return (self.names[at], self.lasts[at]) if at >= 0 and day <= self.lasts[at] else None


def calendar_body(text: str) -> str:
    """The days of a file, as a calendar is stored: JSON. Raises InvalidRequest, which names the line."""
    text = text.removeprefix("\ufeff")
    found = read_icalendar(text) if is_icalendar(text) else read_date_list(text)
    if not found:
        raise InvalidRequest("text", "names no day", EXAMPLES)
    return json.dumps([[str(first), str(last), name[:NAME_CHARS_MAX]] for first, last, name in _apart(found)])


@lru_cache(maxsize=256)
def read_body(body: str) -> Calendar:
    """A stored calendar."""
    days = [
        (date.fromisoformat(first).toordinal() - _EPOCH, date.fromisoformat(last).toordinal() - _EPOCH, name)
        for first, last, name in json.loads(body)
    ]
    return Calendar(*(tuple(column) for column in zip(*days, strict=True))) if days else Calendar((), (), ())


def holiday_end(body: str, timezone: str, wall_us: int) -> tuple[str, int] | None:
    """The name of the day that an instant lies in, and the first instant after it; None = the day is not in it."""
    instant, clock = wall_us // SECOND_US, wall_clock(timezone or "UTC")
    found = read_body(body).find(clock.reading(instant) // DAY_S)
    if found is None:
        return None
    midnight = (found[1] + 1) * DAY_S
    return found[0], max(clock.near(midnight).first(midnight), instant + 1) * SECOND_US


def _apart(days: list[Days]) -> list[Days]:
    """Days in order, each once: of two that overlap, the later one begins after the earlier one."""
    found: list[Days] = []
    for first, last, name in sorted(days):
        begin = max(first, found[-1][1] + timedelta(1)) if found else first
        if begin <= last:
            found.append((begin, last, name))
    return found
