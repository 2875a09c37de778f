"""Extracts the days covered by the events of an iCalendar file (RFC 5545), using icalendar and recurring-ical-events.

Only the child process (child.py) imports this module, because a short recurrence rule can need any amount of time and
memory.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, date, datetime, time, timedelta
from typing import Any

import icalendar
import recurring_ical_events

from meshcron.core.schedule.calendars import Days
from meshcron.errors import InvalidRequest
from meshcron.zones import ZoneInfo

LAST_YEAR = 2060
"""Recurring events are expanded up to this year."""

DAY = timedelta(days=1)

CYCLE_YEARS, CYCLE = 400, timedelta(days=146_097)
"""The period after which the Gregorian calendar repeats, with its leap days and weekdays."""

LENGTH_YEARS_MAX = 2000
"""The library subtracts an event's length from the start of the search, and fails if that is before the year 1."""

REMOVED_CYCLES = "X-MESHCRON-REMOVED-CYCLES"
"""The property in which `_shorten` records its change. The library copies it to each occurrence."""

SLACK = timedelta(hours=1, minutes=1)
"""How much an all-day event may differ from whole days, because of DST changes and events that end at 23:59."""

AMBIGUOUS_FROM, AMBIGUOUS_TO = time(10), time(12)
"""The range of UTC times that are midnight on both sides of the date line, so that the intended date is ambiguous.
10:00 UTC is midnight in Hawaii, and midnight of the next day in Kiribati."""

DATE_PROPERTIES = ("DTSTART", "DTEND", "DURATION", "RRULE", "RDATE", "EXDATE", "RECURRENCE-ID")
UTC_NAMES = frozenset({"UTC", "GMT", "ETC/UTC", "ETC/GMT"})

FIX_EVENT = "correct or remove the event, or use a list with one date on each line"
ADD_ZONE = "add a line such as X-WR-TIMEZONE:Europe/Berlin after BEGIN:VCALENDAR"

_LINE_END = re.compile(r"\r+\n?")
_TRAILING_BLANKS = re.compile(r"(?<![ \t])[ \t]++(?=\n(?![ \t]))")
_END = re.compile(r"^END:VCALENDAR", re.MULTILINE | re.IGNORECASE)
_EMPTY_LIST = re.compile(r"^(?:EX|R)DATE[^:\n]*:\n(?![ \t])", re.MULTILINE)
_END_OF_DAY = re.compile(r"^(DTEND[^:\n]*:\d{8})T240000", re.MULTILINE)
_NTH_WEEKDAY = re.compile(r"[+-]?[1-5][A-Z]{2}")

Event = Any
"""A VEVENT. The types of its properties depend on the file."""


def read_ics(text: str, first_year: int) -> tuple[list[Days], list[str]]:
    """Return the days covered by events in `first_year` or later, and any warnings. Raises InvalidRequest."""
    days: set[Days] = set()
    warnings: dict[str, str] = {}
    for calendar in _parse(text):
        events = calendar.walk("VEVENT")
        for event in events:
            with _naming(event):
                _check(event)
                _repair(event, warnings)
                _shorten(event)
        zone = _zone(calendar)
        for series in _series(events):
            with _naming(series[0]):
                days.update(_expand(series, zone, first_year, warnings))
    return _joined(days), list(warnings.values())


def _parse(text: str) -> list[Any]:
    remedy = "download or export the file again"
    text = _LINE_END.sub("\n", text)
    ends = list(_END.finditer(text))
    if not ends or "BEGIN:" in text[ends[-1].end() :].upper():
        raise InvalidRequest("text", "is incomplete: the last END:VCALENDAR is missing", remedy)
    cleaned = _TRAILING_BLANKS.sub("", text[: ends[-1].end()].lstrip())
    cleaned = _END_OF_DAY.sub(r"\1T235959", _EMPTY_LIST.sub("", cleaned))
    try:
        # Pass bytes, because the library may interpret a str as a file name.
        calendars: list[Any] = icalendar.Calendar.from_ical(cleaned.encode(), multiple=True)
    except (ValueError, TypeError, LookupError, AttributeError, ArithmeticError) as error:
        raise InvalidRequest("text", f"is not valid iCalendar: {_short(error)}", remedy) from None
    if not calendars:
        raise InvalidRequest("text", "is not valid iCalendar: a BEGIN line has no END line", remedy)
    return calendars


@contextmanager
def _naming(event: Event) -> Iterator[None]:
    """Convert the errors that the libraries raise for bad input into an InvalidRequest that names the event."""
    try:
        yield
    except (ValueError, TypeError, LookupError, AttributeError, ArithmeticError) as error:
        raise InvalidRequest("text", f"cannot read {_label(event)}: {_short(error)}", FIX_EVENT) from None


def _check(event: Event) -> None:
    """Raise ValueError for defects in an event that the libraries would ignore or report unclearly."""
    for name, message in event.errors:
        if name in DATE_PROPERTIES:
            raise ValueError(f"{name} is invalid: {message}")
        # The message quotes the line.
        if not name and any(f"'{property_name}" in message.upper() for property_name in DATE_PROPERTIES):
            raise ValueError(message)
    for name in ("DTSTART", "DTEND", "DURATION"):
        if len(_all(event, name)) > 1:
            raise ValueError(f"it has more than one {name}")
    if "DTSTART" not in event and not _is_cancelled(event):
        raise ValueError("it has no DTSTART")
    if "EXRULE" in event:
        raise ValueError("EXRULE is not supported")
    if any(rule.get("INTERVAL", [1])[0] < 1 for rule in _all(event, "RRULE")):
        raise ValueError("INTERVAL must be at least 1")


def _repair(event: Event, warnings: dict[str, str]) -> None:
    """Fix common violations of the standard that the libraries would reject or turn into wrong days."""
    if not isinstance(event.get("SEQUENCE", 0), int):
        del event["SEQUENCE"]
    if "DTSTART" not in event:  # only a cancelled event may lack it
        event["DTSTART"] = event.get("RECURRENCE-ID", icalendar.vDDDTypes(date(1970, 1, 1)))
    start = event["DTSTART"].dt
    if _ends_before_start(event):  # the library would swap start and end
        event.pop("DTEND", None)
        event.pop("DURATION", None)
        warnings.setdefault("end", f"{_label(event)} ends before it starts, so only its first day counts")
    if "EXDATE" in event and not isinstance(start, datetime):
        event["EXDATE"] = icalendar.vDDDLists(
            [_date(excluded.dt) for line in _all(event, "EXDATE") for excluded in line.dts]
        )
    for rule in _all(event, "RRULE"):
        if _lacks_month(rule):
            rule["BYMONTH"] = [start.month]
        if isinstance(start, datetime) and "UNTIL" in rule and not isinstance(rule["UNTIL"][0], datetime):
            until = datetime.combine(rule["UNTIL"][0], time(23, 59, 59), start.tzinfo)
            rule["UNTIL"] = [until.astimezone(UTC) if start.tzinfo and until.year <= LAST_YEAR else until]


def _shorten(event: Event) -> None:
    """Remove whole calendar cycles from an event that is too long for the library, such as one that ends in 9999."""
    event.pop(REMOVED_CYCLES, None)
    if "DTEND" not in event or "RDATE" in event:  # an RDATE may have a length of its own
        return
    start, end = _date(event["DTSTART"].dt), event["DTEND"].dt
    if end.year - start.year > LENGTH_YEARS_MAX:
        cycles = max(0, (end.year - max(start.year, LAST_YEAR)) // CYCLE_YEARS - 1)
        event["DTEND"].dt = end - CYCLE * cycles
        event[REMOVED_CYCLES] = cycles


def _real_last_day(occurrence: Event, last: date) -> date:
    """Add the cycles that `_shorten` has removed to the last day of an occurrence, up to the end of 9999."""
    return last + min(CYCLE * int(occurrence.get(REMOVED_CYCLES, 0)), date.max - last)


def _ends_before_start(event: Event) -> bool:
    if "DTEND" not in event:
        return "DURATION" in event and event["DURATION"].dt < timedelta()
    start, end = event["DTSTART"].dt, event["DTEND"].dt
    if isinstance(start, datetime) and isinstance(end, datetime) and bool(start.tzinfo) == bool(end.tzinfo):
        return end < start
    return _date(end) < _date(start)


def _lacks_month(rule: Any) -> bool:
    """Whether a yearly recurrence rule names a day of a month but not the month.

    For such a rule, the library does not take the month from DTSTART.
    """
    if rule.get("FREQ") != ["YEARLY"] or any(part in rule for part in ("BYMONTH", "BYYEARDAY", "BYWEEKNO")):
        return False
    weekdays = rule.get("BYDAY", [])
    return len(rule.get("BYMONTHDAY", [])) == 1 or (len(weekdays) == 1 and bool(_NTH_WEEKDAY.fullmatch(weekdays[0])))


def _zone(calendar: Any) -> str:
    """Return the name of the calendar's time zone, which decides on which date a UTC time falls.

    Returns "" if the file names no valid zone, or only UTC.
    """
    name = str(next(iter(_all(calendar, "X-WR-TIMEZONE")), "")).strip()
    try:
        return "" if name.upper() in UTC_NAMES else ZoneInfo(name).key
    except ValueError, LookupError, OSError:
        return ""


def _series(events: list[Event]) -> Iterator[list[Event]]:
    """Group events into series: each list has an event and its changed occurrences (RECURRENCE-ID).

    Cancelled events are skipped. The library would keep only one event for each UID, but some files give several
    holidays the same UID. So here an event replaces another only if it has the same UID, the same name and a higher
    SEQUENCE.
    """
    by_uid: dict[object, list[Event]] = {}
    for event in events:
        by_uid.setdefault(str(event.get("UID", "")) or id(event), []).append(event)
    for related in by_uid.values():
        changes = [event for event in related if "RECURRENCE-ID" in event]
        originals = [event for event in related if "RECURRENCE-ID" not in event]
        newest = {_name(event): _sequence(event) for event in sorted(originals, key=_sequence)}
        for event in originals:
            if _sequence(event) == newest[_name(event)] and not _is_cancelled(event):
                yield [event, *changes]
        if not originals:
            yield changes


def _expand(series: list[Event], zone: str, first_year: int, warnings: dict[str, str]) -> Iterator[Days]:
    calendar = icalendar.Calendar()
    calendar.subcomponents = series
    if zone and not _starts_at_utc_midnight(series[0]):
        calendar["X-WR-TIMEZONE"] = zone
    last_year = LAST_YEAR if any("RRULE" in event for event in series) else date.max.year - 2
    for occurrence in recurring_ical_events.of(calendar).between(
        date(first_year - 1, 12, 30), date(last_year + 1, 1, 1)
    ):
        if _is_cancelled(occurrence):
            continue
        start, end = occurrence["DTSTART"].dt, occurrence["DTEND"].dt
        first, last = _touched(start, end)
        if last.year < first_year:
            continue
        if _is_utc(start) and start.time() != time():
            guess = f"{_label(series[0])} has UTC times and was read as {first}. If that is wrong, {ADD_ZONE}"
            warnings.setdefault("zone", guess)
        yield first, _real_last_day(occurrence, last), _name(occurrence) or _name(series[0])


def _touched(start: date, end: date) -> tuple[date, date]:
    """Return the first and the last day that an occurrence covers. `end` is exclusive."""
    if not isinstance(start, datetime) or not isinstance(end, datetime):
        return _date(start), max(_date(start), _date(end) - DAY)
    if _is_utc(start) and (length := _whole_days(end - start)):  # from midnight to midnight in an unknown time zone
        if AMBIGUOUS_FROM <= start.time() <= AMBIGUOUS_TO:
            why = f"an event starts at {start:%Y-%m-%d %H:%M} UTC, which may be midnight of that day or of the next"
            raise InvalidRequest("text", why, ADD_ZONE)
        first = (start + DAY / 2).date()
        return first, first + DAY * (length - 1)
    if start.tzinfo and end.tzinfo:
        end = end.astimezone(start.tzinfo)
    return start.date(), max(start.date(), (end - timedelta(seconds=1)).date())


def _starts_at_utc_midnight(event: Event) -> bool:
    """Whether an all-day event is written as 00:00 UTC to 00:00 UTC.

    Such an event means that date in every time zone.
    """
    start = event["DTSTART"].dt
    if not _is_utc(start) or start.time() != time():
        return False
    if "DTEND" in event:
        return _is_utc(event["DTEND"].dt) and bool(_whole_days(event["DTEND"].dt - start))
    return "DURATION" not in event or bool(_whole_days(event["DURATION"].dt))


def _whole_days(length: timedelta) -> int:
    """Convert a duration to days, or return 0 if it is not close to a whole number of days."""
    days = round(length / DAY)
    return days if abs(length - DAY * days) <= SLACK else 0


def _joined(days: set[Days]) -> list[Days]:
    """Merge adjacent days with the same name into ranges, so that daily and weekly events need less space."""
    joined: list[Days] = []
    for first, last, name in sorted(days, key=lambda day_range: (day_range[2], day_range[0])):
        if joined and joined[-1][2] == name and first - joined[-1][1] <= DAY:
            joined[-1] = (joined[-1][0], max(last, joined[-1][1]), name)
        else:
            joined.append((first, last, name))
    return joined


def _is_utc(moment: date) -> bool:
    return isinstance(moment, datetime) and (moment.tzinfo is UTC or str(moment.tzinfo).upper() in UTC_NAMES)


def _date(moment: date) -> date:
    return moment.date() if isinstance(moment, datetime) else moment


def _all(component: Any, name: str) -> list[Any]:
    """Return all values of a property, which may occur several times."""
    found = component.get(name, [])
    return found if isinstance(found, list) else [found]


def _is_cancelled(event: Event) -> bool:
    return str(event.get("STATUS", "")).upper() == "CANCELLED"


def _sequence(event: Event) -> int:
    return int(event.get("SEQUENCE", 0))


def _name(event: Event) -> str:
    return " ".join(str(next(iter(_all(event, "SUMMARY")), "")).split())


def _label(event: Event) -> str:
    return f"the event {_short(_name(event) or event.get('UID', ''))!r}"


def _short(value: object) -> str:
    return " ".join(str(value).split())[:120]
