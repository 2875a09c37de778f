"""Translates the schedule of a crontab line into a schedule that has the same ticks in meshcron.

Sources: entry.c of Debian's cron 3.0pl1-162, src/entry.c of cronie 1.7.2, and miscutils/crond.c of BusyBox 1.35.
"""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from itertools import pairwise
from typing import Literal, NamedTuple

from meshcron.zones import ZoneInfo

Dialect = Literal["debian", "cronie", "busybox"]
"""The cron implementation whose rules apply to a crontab."""

MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
DAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat", "sun")


class Range(NamedTuple):
    """The name and the allowed values of one of the five cron fields."""

    name: str
    low: int
    high: int
    words: tuple[str, ...] = ()

    @property
    def size(self) -> int:
        """The number of distinct values of the field. The weekdays 0 and 7 count as one."""
        return len(set(self.words)) or self.high - self.low + 1


FIELDS = (
    Range("minute", 0, 59),
    Range("hour", 0, 23),
    Range("day of month", 1, 31),
    Range("month", 1, 12, MONTHS),
    Range("day of week", 0, 7, DAYS),
)

KEYWORDS = frozenset("@reboot @yearly @annually @monthly @weekly @daily @midnight @hourly".split())

DAY_MINUTES = 24 * 60

_ITEM = re.compile(r"(?:\*|(?P<first>[0-9A-Za-z]*)(?:-(?P<last>[0-9A-Za-z]*))?)(?:/(?P<step>[0-9A-Za-z]*))?")
_RANDOM = re.compile(r"([0-9A-Za-z]*)~([0-9A-Za-z]*)")


class InvalidLine(Exception):
    """A line that cron does not accept."""


class IdleLine(Exception):
    """A line that cron accepts but never runs."""


class CrontabField(NamedTuple):
    """One of the five cron fields, parsed by cron's rules."""

    values: set[int]
    text: str
    """The equivalent field in meshcron's syntax. It begins with `*` if cron treats the field as a wildcard."""
    remarks: tuple[str, ...] = ()
    unread: str = ""
    """The part of the field that cron accepts but does not use."""


def translate(words: list[str], dialect: Dialect) -> tuple[str, tuple[str, ...], str]:
    """Return the equivalent schedule for a job with `crontab_days`, notes for the user, and the text for `Line.unread`.

    Raises InvalidLine or IdleLine.
    """
    if words[0].startswith("@"):
        if words[0] not in KEYWORDS:
            raise InvalidLine(f"{words[0]} is not a schedule: use one of {', '.join(sorted(KEYWORDS))}")
        return words[0], (), ""
    if dialect == "busybox":
        found = _busybox_fields(words)
    else:
        found = list(map(_cronie_field if dialect == "cronie" else _debian_field, words, FIELDS, strict=True))
    minute, hour, day, month, weekday = (field.text for field in found)
    if "*" not in minute + hour:  # cron treats this as a fixed time at DST changes; meshcron does so only without steps
        minute, hour = map(_without_steps, found[:2])
    if "*" not in day + weekday and (day or weekday):  # either day field is enough, so ignore an empty one
        day, weekday = day or "*", weekday or "*"
    if not all(texts := (minute, hour, day, month, weekday)):
        word = words[texts.index("")]
        why = f"{word} selects no day" if dialect == "busybox" else f"the range {word} runs backward"
        raise IdleLine(f"cron never runs this line: {why}. To import it, list the values with commas")
    schedule = " ".join(texts)
    unread = " and ".join(
        f"{field.unread!r} in {word}" for field, word in zip(found, words, strict=True) if field.unread
    )
    why = unread and f"cron ignores {unread}, and runs the line at '{schedule}'. Write that, or correct the field"
    return schedule, tuple(dict.fromkeys(remark for field in found for remark in field.remarks)), why


def _without_steps(field: CrontabField) -> str:
    if "/" not in field.text:
        return field.text
    return ",".join([_written(field.values), *(item for item in field.text.split(",") if item.startswith("H"))])


def _debian_field(text: str, field: Range) -> CrontabField:
    values: set[int] = set()
    spelt: list[str] = []
    unread: list[str] = []
    words = text.split(",")
    for at, word in enumerate(words):
        item = _ITEM.match(word)
        assert item is not None  # the pattern also matches ""
        numbers = _range(item, field)
        own = {number % 7 if field.words is DAYS else number for number in numbers}
        values |= own
        if word.startswith("*") and text.startswith("*"):
            spelt.append(item[0] if numbers.step <= field.size else f"*/{field.size}")
        elif own:
            spelt.append(_written(own) if word.startswith("*") or numbers.step > field.size else item[0])
        else:
            unread.append(item[0])  # a range that runs backward
        if item[0] != word:
            unread += [word[item.end() :], *words[at + 1 :]]  # the rest of the field, such as the #2 of fri#2
            break
    return CrontabField(values, ",".join(spelt), unread=",".join(unread))


def _cronie_field(text: str, field: Range) -> CrontabField:
    """Parse a field by cronie's rules: it adds random values and ranges that end on Sunday, and rejects trailing
    characters."""
    plain: list[str] = []
    random: list[str] = []
    remarks: list[str] = []
    for word in text.split(","):
        if ends := _RANDOM.fullmatch(word):
            first = _number(ends[1], field, word) if ends[1] else field.low
            last = _number(ends[2], field, word) if ends[2] else field.high
            if first > last:
                raise InvalidLine(f"{word!r} cannot be the {field.name}: put the lower value first")
            random.append("H" if word == "~" else f"H({first}-{last})")
            remarks.append("cronie picks a value for ~ whenever it loads the crontab; meshcron keeps one value per job")
            continue
        item = _whole_item(word, field)
        numbers = _range(item, field)
        if field.words is DAYS and not numbers and numbers.stop == 1 and item["step"] is None:
            plain.append(f"{numbers.start}-7")  # as in cronie's source after 1.7.2
            remarks.append(f"{word} is read as {plain[-1]}. cronie 1.7.2 and older do not run the job on these days")
        else:
            plain.append(word)
    values, spelling, _, unread = _debian_field(",".join(plain), field) if plain else CrontabField(set(), "")
    if spelling.startswith("*") and not text.startswith("*"):
        spelling = _written(values)
    return CrontabField(values, ",".join(filter(None, [spelling, *random])), tuple(remarks), unread)


def _busybox_fields(words: list[str]) -> list[CrontabField]:
    """Parse the five fields by BusyBox's rules.

    A day field that selects all values is a wildcard, however it is written. If neither day field is a wildcard, a
    match of either is enough.
    """
    minute, hour, day, month, weekday = map(_busybox_field, words, FIELDS, strict=True)
    every_day, every_weekday = len(day.values) == len(range(32)), len(weekday.values) == FIELDS[-1].size
    if every_day:
        day = day if day.text.startswith("*") else day._replace(text="*")
    elif every_weekday:
        weekday = weekday if day.text and "*" in day.text + weekday.text else weekday._replace(text="*")
    else:
        day, weekday = (
            field._replace(text=_written(field.values)) if "*" in field.text else field for field in (day, weekday)
        )
    return [minute, hour, day, month, weekday]


def _busybox_field(text: str, field: Range) -> CrontabField:
    """Parse a field by BusyBox's rules.

    Ranges wrap around. Days of the month start at 0, so `*/2` selects the even days. There is no weekday 7.
    """
    own = field._replace(high=6) if field.words is DAYS else field._replace(low=0) if field is FIELDS[2] else field
    cycle = list(range(own.low, own.high + 1))
    values: set[int] = set()
    items = [_whole_item(word, own) for word in text.split(",")]
    unread = ",".join(f"/{item['step']}" for item in items if _is_step_without_range(item))
    for item in items:
        first, last, step = _bounds(item, own)
        values.update((cycle * 2)[first - own.low :][: (last - first) % len(cycle) + 1 : step])
    real = sorted(value for value in values if value >= field.low)
    with suppress(InvalidLine):
        if (usual := _debian_field(text, field)).values == set(real):
            return CrontabField(values, usual.text)
    steps = {after - before for before, after in pairwise(real)}
    if len(real) > 3 and len(steps) == 1 and steps != {1}:
        return CrontabField(values, f"{real[0]}-{real[-1]}/{steps.pop()}", unread=unread)
    return CrontabField(values, _written(set(real)), unread=unread)


def _whole_item(word: str, field: Range) -> re.Match[str]:
    if item := _ITEM.fullmatch(word):
        return item
    raise InvalidLine(f"{word!r} cannot be the {field.name}: use a value, a range or *")


def _range(item: re.Match[str], field: Range) -> range:
    """Return the numbers that one list item selects. A backward range is empty."""
    first, last, step = _bounds(item, field)
    if _is_step_without_range(item):
        hint = f"a step needs a range, such as {first}-{field.high}/{step}"
        raise InvalidLine(f"{item.string!r} cannot be the {field.name}: {hint}")
    return range(first, last + 1, step)


def _is_step_without_range(item: re.Match[str]) -> bool:
    return item["first"] is not None and item["last"] is None and item["step"] is not None


def _bounds(item: re.Match[str], field: Range) -> tuple[int, int, int]:
    """The first value, the last value and the step of one item of a list."""
    first, last = field.low, field.high
    if item["first"] is not None:
        first = _number(item["first"], field, item.string)
        last = first if item["last"] is None else _number(item["last"], field, item.string)
    step = "1" if item["step"] is None else item["step"]
    if not re.fullmatch("[0-9]{1,9}", step) or not int(step):
        raise InvalidLine(f"{item.string!r} cannot be the {field.name}: use a step of 1 or more")
    return first, last, int(step)


def _number(word: str, field: Range, item: str) -> int:
    if word.lower() in field.words:
        return field.low + field.words.index(word.lower())
    if not re.fullmatch("[0-9]{1,9}", word) or not field.low <= int(word) <= field.high:
        names = f" or {field.words[0]}-{field.words[field.size - 1]}" if field.words else ""
        raise InvalidLine(f"{item!r} cannot be the {field.name}: use {field.low}-{field.high}{names}")
    return int(word)


def _written(values: set[int]) -> str:
    """Format numbers as a list of ranges, such as `1-5,7`."""
    runs: list[list[int]] = []
    for value in sorted(values):
        if runs and value == runs[-1][-1] + 1:
            runs[-1].append(value)
        else:
            runs.append([value])
    return ",".join(f"{run[0]}-{run[-1]}" if len(run) > 2 else ",".join(map(str, run)) for run in runs)


def clock_change_differs(schedule: str, zone: str, year: int, dialect: Dialect = "debian") -> str:
    """Describe how a translated schedule behaves differently from cron at a DST change. Returns "" if it does not."""
    if schedule.startswith("@"):
        return ""
    skipped, repeated = _changed_minutes(zone or "UTC", year)
    if not skipped:
        return ""
    picked = re.sub(r"H(?:\((\d+)-\d+\))?", lambda random: random[1] or "0", schedule)
    minute, hour = map(_debian_field, picked.split()[:2], FIELDS[:2], strict=True)
    due = {60 * due_hour + due_minute for due_hour in hour.values for due_minute in minute.values}
    starred = "*" in minute.text + hour.text
    follows_clock = re.search(r"\*(?!/60)", minute.text) or re.search(r"\*(?!/24)", hour.text)  # in meshcron
    if not starred and dialect != "busybox":
        if len(due & (skipped | {(skipped_minute + 1) % DAY_MINUTES for skipped_minute in skipped})) > 1:
            return "when the clocks go forward, cron catches up on each skipped time; meshcron runs the job once"
    elif not follows_clock and (starred or due & (skipped | repeated)):
        return "cron may skip or repeat this time when the clocks change; meshcron runs the job once"
    return ""


@lru_cache(maxsize=64)
def _changed_minutes(zone: str, year: int) -> tuple[frozenset[int], frozenset[int]]:
    """Return the minutes of the day that the DST changes of a year skip in a time zone, and those that they repeat."""
    step = timedelta(minutes=30)  # clocks change on the half hour at most
    start, info = datetime(year, 1, 1, tzinfo=UTC), ZoneInfo(zone)
    skipped: set[int] = set()
    repeated: set[int] = set()
    for day in (start + timedelta(days=count) for count in range(366)):
        if day.astimezone(info).utcoffset() == (day + timedelta(days=1)).astimezone(info).utcoffset():
            continue
        for before, after in pairwise((day + step * count).astimezone(info) for count in range(49)):
            gap = (after - before - step) // timedelta(minutes=1)  # the difference of two clock readings
            now = 60 * after.hour + after.minute
            skipped.update(minute % DAY_MINUTES for minute in range(now - gap, now))
            repeated.update(minute % DAY_MINUTES for minute in range(now, now - gap))
    return frozenset(skipped), frozenset(repeated)
