"""Reads a crontab to the letter as cron does (crontab(5), and the source of Debian's cron 3.0)."""

from __future__ import annotations

import re
from typing import Literal, NamedTuple

from msgspec import Struct

MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
DAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat", "sun")


class Range(NamedTuple):
    """What one of the five fields may hold."""

    name: str
    low: int
    high: int
    words: tuple[str, ...] = ()


FIELDS = (
    Range("minute", 0, 59),
    Range("hour", 0, 23),
    Range("day of month", 1, 31),
    Range("month", 1, 12, MONTHS),
    Range("day of week", 0, 7, DAYS),
)

KEYWORDS = frozenset("@reboot @yearly @annually @monthly @weekly @daily @midnight @hourly".split())

_SETTING = re.compile(
    r"""\s*(?:"(?P<double>[^"]*)"|'(?P<single>[^']*)'|(?P<bare>[^\s='"]+))\s*=\s*(?P<value>.*?)\s*""", re.DOTALL
)
_QUOTED = re.compile(r"""(["'])(.*)\1""", re.DOTALL)
_COMMENTED = re.compile(r"#+\s*((?:@[a-z]+|(?:[-*/,0-9A-Za-z]+\s+){4}[-*/,0-9A-Za-z]+)\s+\S.*)")
_EVERY = re.compile(r"\*(?:/([0-9]{1,9}))?")
_SAFE = re.compile(r"[0-9]+(-[0-9]+(/[0-9]+)?)?(,[0-9]+(-[0-9]+(/[0-9]+)?)?)*")
_PERCENT = re.compile(r"\\%|%")


class Line(Struct, frozen=True):
    """One line of a crontab that says something."""

    number: int
    kind: Literal["job", "setting", "error", "off"]
    """off: a job that somebody has commented out."""
    why: str = ""
    """What is wrong with an error."""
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


def read(text: str, *, system: bool) -> list[Line]:
    """The lines of a crontab. `system`: as /etc/crontab, where a user stands before each command."""
    env: dict[str, str] = {}
    lines: list[Line] = []
    for number, raw in enumerate(text.split("\n"), 1):
        line = raw.strip(" \t\r")
        if line.startswith("#"):
            if found := _COMMENTED.fullmatch(line):
                lines.append(_job(number, found[1], env, system=system, kind="off"))
        elif setting := _SETTING.fullmatch(line):
            name = setting["double"] or setting["single"] or setting["bare"] or ""
            quoted = _QUOTED.fullmatch(setting["value"])
            env = env | {name: quoted[2] if quoted else setting["value"]}
            lines.append(Line(number, "setting"))
        elif line:
            lines.append(_job(number, line, env, system=system, kind="job"))
    return [line for line in lines if line.kind != "off" or not line.why]


def _job(number: int, line: str, env: dict[str, str], *, system: bool, kind: Literal["job", "off"]) -> Line:
    try:
        schedule, user, command = _parts(line, system=system)
    except _Wrong as error:
        return Line(number, "error" if kind == "job" else kind, why=str(error))
    command, stdin = _split(command)
    return Line(number, kind, schedule=schedule, user=user, command=command, stdin=stdin, env=env)


def _parts(line: str, *, system: bool) -> tuple[str, str, str]:
    """The schedule, the user and the command of a line."""
    schedule, rest = _schedule(line)
    user, command = "", rest
    if system:
        user, command = (*rest.split(None, 1), "", "")[:2]
    if not command.strip():
        raise _Wrong("there is no command" + (" behind the user" if system else ""))
    return schedule, user, command.strip(" \t")


def _schedule(line: str) -> tuple[str, str]:
    """The schedule at the beginning of a line, and the rest."""
    if line.startswith("@"):
        word, *rest = line.split(None, 1)
        if word.lower() not in KEYWORDS:
            raise _Wrong(f"{word} is not a schedule")
        return word.lower(), rest[0] if rest else ""
    words = line.split(None, len(FIELDS))
    if len(words) < len(FIELDS):
        raise _Wrong("there are fewer than five fields")
    fields = [field_text(word, each) for word, each in zip(words, FIELDS, strict=False)]
    return " ".join(fields), words[len(FIELDS)] if len(words) > len(FIELDS) else ""


def field_text(text: str, field: Range) -> str:
    """A field as meshcron reads it the same way: as it stands, or written out where the two would differ."""
    values = field_values(text, field)
    top = 6 if field.words is DAYS else field.high
    if every := _EVERY.fullmatch(text):
        if int(every[1] or 1) <= field.high:
            return text
    elif _SAFE.fullmatch(text) and all(int(number) <= top for number in re.findall("[0-9]+", text)):
        return text
    return "*" if len(values) == top - field.low + 1 else _written(sorted(values))


def _written(values: list[int]) -> str:
    """`1-5,7` for numbers in order."""
    runs: list[list[int]] = []
    for value in values:
        if runs and value == runs[-1][-1] + 1:
            runs[-1].append(value)
        else:
            runs.append([value])
    return ",".join(f"{run[0]}-{run[-1]}" if len(run) > 2 else ",".join(map(str, run)) for run in runs)


def field_values(text: str, field: Range) -> set[int]:
    """The numbers that a field stands for. Raises an error where cron refuses it."""
    values: set[int] = set()
    at = 0
    while True:
        found, at = _range(text, at, field)
        values |= found
        if at >= len(text) or text[at] != ",":
            break  # cron passes over what else stands in the field, such as the /10 of 5/10
        at += 1
    return {value % 7 for value in values} if field.words is DAYS else values


def _range(text: str, at: int, field: Range) -> tuple[set[int], int]:
    if text[at : at + 1] == "*":
        first, last, at = field.low, field.high, at + 1
    else:
        first, at = _number(text, at, field)
        if text[at : at + 1] != "-":
            return {first}, at
        last, at = _number(text, at + 1, field)
        if first > last:
            raise _Wrong(f"{text!r} cannot be the {field.name}: the range runs backward")
    step = 1
    if text[at : at + 1] == "/":
        step, at = _number(text, at + 1, Range(field.name, 1, 10**9))
    return set(range(first, last + 1, step)), at


def _number(text: str, at: int, field: Range) -> tuple[int, int]:
    """A number, or a word of three letters."""
    found = re.compile("[0-9A-Za-z]*").match(text, at)
    assert found is not None  # nothing matches, too
    word = found[0].lower()
    if word in field.words:
        return field.low + field.words.index(word), found.end()
    if not word.isdigit() or not field.low <= int(word) <= field.high:
        raise _Wrong(f"{text!r} cannot be the {field.name}")
    return int(word), found.end()


def _split(text: str) -> tuple[str, str]:
    r"""A command, and what it gets as input: a % begins the input, then a line; \% is a plain %."""
    parts = [""]
    at = 0
    for found in _PERCENT.finditer(text):
        parts[-1] += text[at : found.start()]
        at = found.end()
        if found[0] == "%":
            parts.append("")
        else:
            parts[-1] += "%"
    parts[-1] += text[at:]
    stdin = "\n".join(parts[1:])
    return parts[0].rstrip(), stdin if not stdin or stdin.endswith("\n") else f"{stdin}\n"


def ignored_because(text: str, lines: list[Line]) -> str:
    """Why Debian's cron ignores a whole crontab; "" = it does not."""
    if text and not text.endswith("\n"):
        return "its last line has no line end"
    wrong = next((line for line in lines if line.kind == "error"), None)
    return f"line {wrong.number} is wrong" if wrong else ""
