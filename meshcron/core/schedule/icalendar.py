"""Reads the days of an iCalendar file (RFC 5545), as calendars of holidays are offered for download. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from datetime import date, timedelta

from meshcron.errors import InvalidRequest

Days = tuple[date, date, str]
"""The first and the last day, and their name."""

LAST_YEAR = 2060
"""Events that repeat without an end are read up to this year."""

_FOLD = re.compile(r"\r?\n[ \t]")
_PROPERTY = re.compile(r"([A-Za-z-]+)((?:;[^:\"]*(?:\"[^\"]*\"[^:\"]*)*)?):(.*)")
_DATE = re.compile(r"(\d{4})(\d\d)(\d\d)(?:T(\d{6})Z?)?", re.ASCII)
_LENGTH = re.compile(r"P(?:(\d{1,4})W)?(?:(\d{1,4})D)?(?:T.*)?", re.ASCII)
_BY_DAY = re.compile(r"([+-]?[1-5])(MO|TU|WE|TH|FR|SA|SU)")
_WEEKDAYS = ("MO", "TU", "WE", "TH", "FR", "SA", "SU")
_ESCAPED = re.compile(r"\\([\\;,nN])")
_YEARLY = frozenset({"FREQ", "INTERVAL", "COUNT", "UNTIL", "BYMONTH", "BYMONTHDAY", "BYDAY", "WKST"})


def is_icalendar(text: str) -> bool:
    """Whether a file is iCalendar, and not a list of dates."""
    return text.lstrip()[:15].upper() == "BEGIN:VCALENDAR"


def read_icalendar(text: str) -> list[Days]:
    """The days that its events touch. Raises InvalidRequest for an event that cannot be read."""
    found: list[Days] = []
    event: dict[str, str] | None = None
    for line in _FOLD.sub("", text).splitlines():
        match = _PROPERTY.fullmatch(line.strip())
        key, value = (match[1].upper(), match[3].strip()) if match else ("", "")
        if (key, value.upper()) == ("BEGIN", "VEVENT"):
            event = {}
        elif (key, value.upper()) == ("END", "VEVENT") and event is not None:
            found += _days(event)
            event = None
        elif event is not None and key:
            event[key] = f"{event[key]},{value}" if key == "EXDATE" and key in event else event.get(key, value)
    return found


def _days(event: Mapping[str, str]) -> Iterator[Days]:
    name = _ESCAPED.sub(lambda found: " " if found[1] in "nN" else found[1], event.get("SUMMARY", ""))
    if event.get("STATUS", "").upper() == "CANCELLED":
        return
    if "DTSTART" not in event:
        raise _wrong(name, "has no DTSTART")
    first = _date(event["DTSTART"], name)
    length = _length(event, first, name)
    left_out = {_date(one, name) for one in event.get("EXDATE", "").split(",") if one}
    for begin in _repeated(first, event["RRULE"], name) if "RRULE" in event else (first,):
        if begin not in left_out:
            yield begin, begin + length, name


def _length(event: Mapping[str, str], first: date, name: str) -> timedelta:
    """From the first day to the last one. The end of an event is not part of it."""
    if "DTEND" in event:
        end, match = _date(event["DTEND"], name), _DATE.fullmatch(event["DTEND"])
        at_midnight = match is not None and match[4] in (None, "000000")
        return max(end - first - timedelta(at_midnight), timedelta())
    match = _LENGTH.fullmatch(event.get("DURATION", "P1D"))
    days = int(match[1] or 0) * 7 + int(match[2] or 0) if match else 1
    return timedelta(max(days - 1, 0))


def _repeated(first: date, rule: str, name: str) -> Iterator[date]:
    """The days of an event that repeats each year. Raises InvalidRequest for any other rule."""
    parts = {key.upper(): value.upper() for key, _, value in (part.partition("=") for part in rule.split(";")) if key}
    by_day = _BY_DAY.fullmatch(parts.get("BYDAY", ""))
    months = parts.get("BYMONTH", str(first.month))
    known = parts.get("FREQ") == "YEARLY" and parts.keys() <= _YEARLY and ("BYDAY" not in parts or by_day is not None)
    numbers = [months, parts.get("BYMONTHDAY", str(first.day)), parts.get("INTERVAL", "1"), parts.get("COUNT", "1000")]
    if not known or not all(number.isascii() and number.isdecimal() for number in numbers) or int(numbers[2]) < 1:
        raise _wrong(name, f"repeats in a way that meshcron does not read: {rule[:60]}")
    month, day, interval, count = map(int, numbers)
    until = _date(parts["UNTIL"], name) if "UNTIL" in parts else date(LAST_YEAR, 12, 31)
    for year in range(first.year, min(until.year, LAST_YEAR) + 1, interval):
        found = _nth(year, month, int(by_day[1]), by_day[2]) if by_day else _on(year, month, day)
        if found and first <= found <= until and count > 0:
            count -= 1
            yield found


def _nth(year: int, month: int, number: int, weekday: str) -> date | None:
    """Such as the fourth Thursday of a month, or its last Monday."""
    days = [day for at in range(1, 32) if (day := _on(year, month, at)) and day.weekday() == _WEEKDAYS.index(weekday)]
    at = number - 1 if number > 0 else number
    return days[at] if -len(days) <= at < len(days) else None


def _on(year: int, month: int, day: int) -> date | None:
    try:
        return date(year, month, day)
    except ValueError:  # the 29th of February, in most years
        return None


def _date(text: str, name: str) -> date:
    match = _DATE.fullmatch(text.strip())
    found = _on(int(match[1]), int(match[2]), int(match[3])) if match else None
    if found is None:
        raise _wrong(name, f"has a day that is none: {text[:40]}")
    return found


def _wrong(name: str, why: str) -> InvalidRequest:
    return InvalidRequest(
        "text", f"the event {name[:60]!r} {why}", "write its days into a list, one a line: 2026-12-25"
    )
