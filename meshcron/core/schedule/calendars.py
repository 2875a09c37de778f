"""Reads calendars: lists of days on which jobs do not run, as people save them. Pure.

A file is a list of dates, one a line, or iCalendar (icalendar.py).
"""

from __future__ import annotations

import json
import re
from bisect import bisect_right
from datetime import date, timedelta
from functools import lru_cache

from msgspec import Struct

from meshcron.core.schedule.icalendar import Days, is_icalendar, read_icalendar
from meshcron.core.schedule.wall_clock import DAY_S, wall_clock
from meshcron.errors import InvalidRequest

SECOND_US = 1_000_000
NAME_CHARS_MAX = 60
"""Characters of the name of a day that are kept."""

EXAMPLES = "2026-12-25, or 2026-12-24..2027-01-02 for several days"

_EPOCH = date(1970, 1, 1).toordinal()
_DATE = r"(\d{4}-\d\d-\d\d|\d{4}/\d\d/\d\d|\d{8}|\d\d?\.\d\d?\.\d{4})"
_LINE = re.compile(rf"\"?{_DATE}\"?(?:\s*(?:\.\.|-|\u2013|/|to|until)\s*{_DATE})?(?:(?:[\s,;:]+)(.*))?", re.ASCII)
_SLASHED = re.compile(r"\d\d?/\d\d?/\d{2,4}\b.*", re.ASCII)
_DIGIT = re.compile(r"\d", re.ASCII)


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
    found = read_icalendar(text) if is_icalendar(text) else _read_lines(text)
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


def _read_lines(text: str) -> list[Days]:
    """A list of dates: empty lines and comments (`#`) are left out, and so is a first line of titles."""
    found: list[Days] = []
    for number, whole in enumerate(text.splitlines(), 1):
        line = whole.partition("#")[0].strip().strip(",;")
        if not line or (not found and number == 1 and not _DIGIT.search(line)):
            continue
        match = _LINE.fullmatch(line)
        if match is None:
            raise _wrong(number, whole)
        first = _day(match[1], number, whole)
        last = _day(match[2], number, whole) if match[2] else first
        if last < first:
            raise InvalidRequest("text", f"line {number}: {_shown(whole)} ends before it begins", EXAMPLES)
        found.append((first, last, (match[3] or whole.partition("#")[2]).strip().strip('"')))
    return found


def _day(word: str, number: int, whole: str) -> date:
    try:
        if "." in word:
            day, month, year = map(int, word.split("."))
            return date(year, month, day)
        return date.fromisoformat(word.replace("/", "-"))
    except ValueError:
        raise InvalidRequest("text", f"line {number}: there is no day {word} ({_shown(whole)})", EXAMPLES) from None


def _wrong(number: int, whole: str) -> InvalidRequest:
    if _SLASHED.fullmatch(whole.strip()):
        why = f"{_shown(whole)} may mean two days: the month comes first in some countries"
        return InvalidRequest("text", f"line {number}: {why}", "write the year first: 2026-12-25")
    return InvalidRequest("text", f"line {number}: {_shown(whole)} is not a date", EXAMPLES)


def _shown(line: str) -> str:
    return ascii(line.strip()[:40])
