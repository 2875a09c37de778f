"""Calendars: named lists of days on which jobs do not run. Parses, stores and queries them.

An uploaded file is either a list of dates (date_lists.py) or iCalendar, which runtime/calendars/ parses.
"""

from __future__ import annotations

import json
import shlex
from bisect import bisect_right
from datetime import date, timedelta
from functools import lru_cache

from msgspec import Struct

from meshcron.core.schedule.date_lists import DATE_HINT, read_date_list
from meshcron.core.schedule.wall_clock import DAY_S, EPOCH_ORDINAL, wall_clock
from meshcron.domain.constants import SECOND_US
from meshcron.errors import Diagnostic, InvalidRequest

NAME_CHARS_MAX = 60
"""The maximum stored length of a day's name."""

ENDS_SOON = timedelta(days=30)
"""How long before its last day a calendar is reported as expiring."""

Days = tuple[date, date, str]
"""A range of days: (first day, last day, name)."""


class Calendar(Struct, frozen=True):
    """A parsed calendar: sorted ranges of days, as parallel tuples. Days are counted from 1970-01-01."""

    firsts: tuple[int, ...]
    lasts: tuple[int, ...]
    names: tuple[str, ...]

    def find(self, day: int) -> tuple[str, int] | None:
        """Return the name and the last day of the range that contains `day`, or None if the day is not in the
        calendar."""
        at = bisect_right(self.firsts, day) - 1
        return (self.names[at], self.lasts[at]) if at >= 0 and day <= self.lasts[at] else None


def is_icalendar(text: str) -> bool:
    """Whether a file is iCalendar, and not a list of dates."""
    return text.removeprefix("\ufeff").lstrip()[:15].upper() == "BEGIN:VCALENDAR"


def calendar_body(text: str) -> str:
    """Parse a list of dates into the stored JSON form of a calendar. Raises InvalidRequest with the line number."""
    found = read_date_list(text.removeprefix("\ufeff"))
    if not found:
        raise InvalidRequest("text", "contains no dates", DATE_HINT)
    return days_body(found)


def days_body(found: list[Days]) -> str:
    """Encode ranges of days in the stored JSON form of a calendar."""
    return json.dumps(
        [[str(first), str(last), name[:NAME_CHARS_MAX]] for first, last, name in _without_overlaps(found)]
    )


@lru_cache(maxsize=256)
def read_body(body: str) -> Calendar:
    """Decode a calendar from its stored JSON form."""
    days = [
        (
            date.fromisoformat(first).toordinal() - EPOCH_ORDINAL,
            date.fromisoformat(last).toordinal() - EPOCH_ORDINAL,
            name,
        )
        for first, last, name in json.loads(body)
    ]
    return Calendar(*(tuple(column) for column in zip(*days, strict=True))) if days else Calendar((), (), ())


def holiday_end(body: str, timezone: str, wall_us: int) -> tuple[str, int] | None:
    """Return the name and the end time of the calendar entry that contains `wall_us`, or None if there is none."""
    instant, clock = wall_us // SECOND_US, wall_clock(timezone or "UTC")
    found = read_body(body).find(clock.reading(instant) // DAY_S)
    if found is None:
        return None
    midnight = (found[1] + 1) * DAY_S
    return found[0], max(clock.near(midnight).first(midnight), instant + 1) * SECOND_US


def day_of(wall_us: int) -> date:
    """Convert a timestamp to its date in UTC."""
    return date.fromordinal(EPOCH_ORDINAL + wall_us // SECOND_US // DAY_S)


def running_out(name: str, body: str, wall_us: int) -> Diagnostic:
    """Return a warning if a calendar's last day has passed or is near."""
    lasts, today = read_body(body).lasts, day_of(wall_us)
    if not lasts or (last := date.fromordinal(EPOCH_ORDINAL + lasts[-1])) - today > ENDS_SOON:
        return Diagnostic()
    return Diagnostic(
        f"the calendar {name!r} {'ended' if last < today else 'ends'} on {last}: "
        "jobs that use it will not skip any later days",
        f"meshcron calendar set {shlex.quote(name)} FILE, or remove it from these jobs",
    )


def _without_overlaps(days: list[Days]) -> list[Days]:
    """Sort ranges of days and remove overlaps, by moving the start of the later range."""
    found: list[Days] = []
    for first, last, name in sorted(days):
        if not found or last > found[-1][1]:
            found.append((max(first, found[-1][1] + timedelta(1)) if found else first, last, name))
    return found
