"""Reads a crontab as Debian's cron 3.0pl1-162 does, also where crontab(5) is silent."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from itertools import pairwise
from typing import Literal, NamedTuple
from zoneinfo import ZoneInfo

from msgspec import Struct
from msgspec.structs import replace

MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
DAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat", "sun")


class Range(NamedTuple):
    """What one of the five fields may hold."""

    name: str
    low: int
    high: int
    words: tuple[str, ...] = ()

    @property
    def size(self) -> int:
        """How many different values the field has: the weekdays 0 and 7 are the same."""
        return len(set(self.words)) or self.high - self.low + 1


FIELDS = (
    Range("minute", 0, 59),
    Range("hour", 0, 23),
    Range("day of month", 1, 31),
    Range("month", 1, 12, MONTHS),
    Range("day of week", 0, 7, DAYS),
)

KEYWORDS = frozenset("@reboot @yearly @annually @monthly @weekly @daily @midnight @hourly".split())

COMMAND_BYTES_MAX = 998
"""The longest command that Debian's cron takes."""

TAKEN_OVER = "# taken over by meshcron: "
"""`meshcron import crontab --take-over` puts this before a line."""

BYTE_ORDER_MARK = "\ufeff"

_SETTING = re.compile(r"""("[^"=]*"|'[^'=]*'|[^\s='"][^\s=]*)\s*=\s*(.*)""", re.ASCII)
_VALUE = re.compile(r""""[^"]*"|'[^']*'|[^'"].*""")
_BLANKS = re.compile(r"[ \t]+")
_ITEM = re.compile(r"(?:\*|(?P<first>[0-9A-Za-z]*)(?:-(?P<last>[0-9A-Za-z]*))?)(?:/(?P<step>[0-9A-Za-z]*))?")
_COMMAND = re.compile(r"((?:[^\\%]|\\.?)*+)%?(.*)")


class Line(Struct, frozen=True):
    """A crontab line that is neither empty nor a plain comment."""

    number: int
    kind: Literal["job", "setting", "error", "off", "taken", "idle"]
    """off: a user commented the job out. taken: meshcron commented it out. idle: valid for cron, but never runs."""
    why: str = ""
    """What is wrong with an error or an idle line."""
    schedule: str = ""
    """In five fields that mean the same to meshcron, or a keyword such as @daily."""
    user: str = ""
    """In a system crontab: who runs the job."""
    command: str = ""
    stdin: str = ""
    """What follows the first % of a command."""
    env: dict[str, str] = {}
    """The settings that stand above the job. cron applies them only to the lines below."""


class _Wrong(Exception):
    """A line that cron does not take."""


class _Idle(Exception):
    """A line that cron takes, and that never starts anything."""


class CrontabField(NamedTuple):
    """One of the five fields, as cron has read it."""

    values: set[int]
    text: str
    """A spelling that meshcron reads the same way. It begins with `*` if the original does."""


def read(text: str, *, system: bool, debian: bool = True) -> list[Line]:
    """The lines of a crontab. `system`: as /etc/crontab, where a user stands before each command."""
    env: dict[str, str] = {}
    lines: list[Line] = []
    for number, raw in enumerate(text.removeprefix(BYTE_ORDER_MARK).split("\n"), 1):
        line = raw.strip(" \t\r")
        if "\r" in line:
            lines.append(Line(number, "error", "a carriage return stands in the line: save the file with LF line ends"))
        elif line.startswith("#"):
            job = _job(number, line.removeprefix(TAKEN_OVER).lstrip("# \t"), env, system=system, debian=debian)
            if job.kind == "job":
                lines.append(replace(job, kind="taken" if line.startswith(TAKEN_OVER) else "off"))
        elif setting := _SETTING.fullmatch(line):
            name, value = _unquoted(setting[1]), setting[2]
            if _VALUE.fullmatch(value) or not (value or debian):
                env = env | {name: _unquoted(_unquoted(value).rstrip(" \t"))}  # cron takes off two pairs of quotes
                lines.append(Line(number, "setting"))
            else:
                why = "must end with its closing quote" if value else f'is missing: write {name}=""'
                lines.append(Line(number, "error", f"the value of {name} {why}"))
        elif line:
            lines.append(_job(number, line, env, system=system, debian=debian))
    return lines


def _unquoted(text: str) -> str:
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] and text[0] in "'\"" else text


def _job(number: int, line: str, env: dict[str, str], *, system: bool, debian: bool) -> Line:
    try:
        schedule, user, rest = _parts(line, system=system, debian=debian)
    except (_Wrong, _Idle) as error:
        return Line(number, "error" if isinstance(error, _Wrong) else "idle", str(error))
    command, stdin = _split(rest)
    if not command:
        return Line(number, "idle", "the line has no command")
    return Line(number, "job", "", schedule, user, command, stdin, env)


def _parts(line: str, *, system: bool, debian: bool) -> tuple[str, str, str]:
    """The schedule, the user and the rest of a line."""
    count = 1 if line.startswith("@") else len(FIELDS)
    words = _BLANKS.split(line, count + system)
    rest = "".join(words[count + system :])
    if len(words) < count:
        raise _Wrong("a job needs five fields: minute, hour, day, month, weekday")
    if system and not rest:
        raise _Wrong("a system crontab needs a user and a command behind the schedule")
    if rest.startswith("*") and not system:
        raise _Wrong("the command begins with *: a schedule has only five fields")
    if debian and len(rest.encode(errors="replace")) > COMMAND_BYTES_MAX:
        raise _Wrong(f"the command is longer than {COMMAND_BYTES_MAX} bytes: put it into a script")
    return _schedule(words[:count]), words[count] if system else "", rest


def _schedule(words: list[str]) -> str:
    """A schedule that has the same ticks in meshcron, with `crontab_days`."""
    if words[0].startswith("@"):
        if words[0] not in KEYWORDS:
            raise _Wrong(f"{words[0]} is not a schedule: use one of {', '.join(sorted(KEYWORDS))}")
        return words[0]
    found = list(map(read_field, words, FIELDS))
    minute, hour, day, month, weekday = (each.text for each in found)
    if "*" not in minute + hour:  # a fixed time at clock changes; meshcron sees that only without steps
        minute, hour = (_written(each.values) if "/" in each.text else each.text for each in found[:2])
    if "*" not in day + weekday and (day or weekday):  # either day field is enough, so ignore an empty one
        day, weekday = day or "*", weekday or "*"
    if not all(texts := (minute, hour, day, month, weekday)):
        raise _Idle(f"cron never runs this line: the range {words[texts.index('')]} runs backward")
    return " ".join(texts)


def read_field(text: str, field: Range) -> CrontabField:
    """Read a field. Raises an error where cron refuses it."""
    values: set[int] = set()
    spelt: list[str] = []
    for word in text.split(","):
        item = _ITEM.match(word)
        assert item is not None  # the pattern also matches ""
        numbers = _range(item, field)
        own = {number % 7 if field.words is DAYS else number for number in numbers}
        values |= own
        if word.startswith("*") and text.startswith("*"):
            spelt.append(item[0] if numbers.step <= field.size else f"*/{field.size}")
        elif own:
            spelt.append(_written(own) if word.startswith("*") or numbers.step > field.size else item[0])
        if item[0] != word:
            break  # cron passes over the rest of the field, such as the #2 of fri#2
    return CrontabField(values, ",".join(spelt))


def _range(item: re.Match[str], field: Range) -> range:
    """The numbers of one item of a list. A range that runs backward has none."""
    wrong = f"{item.string!r} cannot be the {field.name}"

    def number(word: str, of: Range) -> int:
        if word.lower() in of.words:
            return of.low + of.words.index(word.lower())
        if not re.fullmatch("[0-9]{1,9}", word) or not of.low <= int(word) <= of.high:
            names = f" or {of.words[0]}-{of.words[of.size - 1]}" if of.words else ""
            raise _Wrong(f"{wrong}: use " + (f"{of.low}-{of.high}{names}" if of is field else "a step of 1 or more"))
        return int(word)

    first, last = field.low, field.high
    if item["first"] is not None:
        first = number(item["first"], field)
        last = first if item["last"] is None else number(item["last"], field)
        if item["last"] is None and item["step"] is not None:
            raise _Wrong(f"{wrong}: a step needs a range, such as {first}-{field.high}/{item['step']}")
    return range(first, last + 1, 1 if item["step"] is None else number(item["step"], Range("step", 1, 10**9)))


def _written(values: set[int]) -> str:
    """Numbers as `1-5,7`."""
    runs: list[list[int]] = []
    for value in sorted(values):
        if runs and value == runs[-1][-1] + 1:
            runs[-1].append(value)
        else:
            runs.append([value])
    return ",".join(f"{run[0]}-{run[-1]}" if len(run) > 2 else ",".join(map(str, run)) for run in runs)


def _split(text: str) -> tuple[str, str]:
    r"""A command and its input. The first % begins the input, each other % a new line. \% is a plain %. In the command,
    \\ is one backslash."""
    found = _COMMAND.fullmatch(text)
    assert found is not None  # every line matches
    stdin = re.sub(r"(?<!\\)%", "\n", found[2]).replace(r"\%", "%")
    return re.sub(r"\\([\\%])", r"\1", found[1]).rstrip(" \t"), stdin and stdin.removesuffix("\n") + "\n"


def ignored_because(text: str, lines: list[Line]) -> str:
    """Why Debian's cron ignores a whole crontab; "" = it does not."""
    *whole, last = (line.lstrip(" \t") for line in text.split("\n"))
    if text.startswith(BYTE_ORDER_MARK):
        return "it begins with a byte order mark"
    if last and not last.startswith("#"):
        return "its last line has no line end"
    if "\r" in whole:
        return "an empty line has a Windows line end"
    wrong = next((line for line in lines if line.kind == "error"), None)
    return f"line {wrong.number} is wrong" if wrong else ""


def clock_change_differs(schedule: str, zone: str, year: int) -> str:
    """How the runs of a schedule from `read` differ from cron's when the clocks change; "" = they do not."""
    if schedule.startswith("@") or not (skipped := _skipped_minutes(zone or "UTC", year)):
        return ""
    minute, hour = map(read_field, schedule.split()[:2], FIELDS)
    due = {60 * each + other for each in hour.values for other in minute.values}
    if "*" not in minute.text + hour.text:
        if len(due & skipped) > 1:
            return "when the clocks go forward, cron makes up for each skipped time; meshcron runs the job once"
    elif not re.search(r"\*(?!/60)", minute.text) and not re.search(r"\*(?!/24)", hour.text):
        return "cron may skip or repeat this time when the clocks change; meshcron runs the job once"
    return ""


@lru_cache(maxsize=64)
def _skipped_minutes(zone: str, year: int) -> frozenset[int]:
    """The minutes of the day that the clocks of a zone skip in a year, and the first minute after them."""
    step = timedelta(minutes=30)  # clocks change on the half hour at most
    start, info = datetime(year, 1, 1, tzinfo=UTC), ZoneInfo(zone)
    found: set[int] = set()
    for day in (start + timedelta(days=count) for count in range(366)):
        if day.astimezone(info).utcoffset() == (day + timedelta(days=1)).astimezone(info).utcoffset():
            continue
        for before, after in pairwise((day + step * count).astimezone(info) for count in range(49)):
            if (gap := (after - before - step) // timedelta(minutes=1)) > 0:  # the difference of two clock readings
                found |= {(60 * after.hour + after.minute - back) % (24 * 60) for back in range(gap + 1)}
    return frozenset(found)
