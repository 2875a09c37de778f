"""What a command prints: JSON for programs, aligned tables and human times for people."""

from __future__ import annotations

import json
import shutil
import sys
import threading
import time
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import click

from meshcron.cli.base import times

GAP = "  "
"""Between two columns."""

NOTHING = "-"
"""What a cell without a value shows, so that columns can still be counted."""

COLORS = {
    "success": "green",
    "alive": "green",
    "failed": "red",
    "timeout": "red",
    "lost": "red",
    "killed": "yellow",
    "skipped": "yellow",
    "leaving": "yellow",
    "disabled": "yellow",
    "paused": "yellow",
    "no": "yellow",  # no online agent has its tags
    "running": "cyan",
    "armed": "cyan",
    "waiting": "yellow",
}
"""The colours of states. Click drops them if stdout is not a terminal, and root.py drops them with NO_COLOR."""

STATES = frozenset({"STATE", "state", "status"})
"""The columns and fields that hold a state. Elsewhere "failed" may be a job's name, and "lost" a setting."""


class Screen:
    """Where one command prints. `as_json` and `utc` are its options, `now_us` the time it began."""

    def __init__(self, *, as_json: bool, utc: bool, now_us: int) -> None:
        self.as_json = as_json
        self.utc = utc
        self.now_us = now_us

    def result(self, value: Any, text: str | Callable[[], object] = "") -> None:
        """Print the result of a command: `value` with --json, otherwise `text`.

        `text` is one line, or a function that prints the result. The function is not called with --json.
        """
        if self.as_json:
            self.data(value)
        elif callable(text):
            text()
        elif text:
            self.line(text)

    def data(self, value: Any) -> None:
        """Print indented JSON."""
        click.echo(json.dumps(value, indent=2, ensure_ascii=not _prints_unicode()))

    def line(self, text: str) -> None:
        """Print a line on stdout. Prints nothing with --json, so that stdout stays valid JSON."""
        if not self.as_json:
            click.echo(clean(text))

    def note(self, text: str) -> None:
        """A line that is not the command's output: on stderr, so that a pipe never sees it."""
        click.echo(clean(text), err=True)

    def warning(self, text: str) -> None:
        """A line about a danger, on stderr, in red."""
        click.echo(click.style(f"warning: {clean(text)}", fg="red"), err=True)

    def table(self, titles: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
        """Aligned columns under their titles; columns in which every cell is a number are set to the right."""
        cells = [[_cell(value) for value in row] for row in rows]
        right = [_all_numbers([row[at] for row in cells]) for at in range(len(titles))]
        lines = [list(titles), *cells]
        widths = [max(width(line[at]) for line in lines) for at in range(len(titles))]
        for number, line in enumerate(lines):
            padded = [_pad(cell, widths[at], right=right[at]) for at, cell in enumerate(line)]
            click.echo(_title(padded) if number == 0 else _colored(titles, line, padded))

    def fields(self, rows: Iterable[tuple[str, object]]) -> None:
        """Names and values, one a line; those without a value are left out."""
        shown = [(name, clean(str(value))) for name, value in rows if value not in (None, "", (), [], {})]
        longest = max((width(name) for name, _ in shown), default=0)
        for name, value in shown:
            click.echo(click.style(_pad(name, longest), bold=True) + GAP + _colored([name], [value], [value]))

    def when(self, text: object) -> str:
        """An instant of the API: `2026-01-31 14:05:00 (in 3m)`, or "-" for never."""
        instant_us = times.read(text)
        return NOTHING if instant_us is None else self.moment(instant_us)

    def ago(self, instant_us: int) -> str:
        """An instant in microseconds relative to now; in UTC and absolute where that was asked for."""
        return times.absolute(instant_us, utc=True) if self.utc else times.relative(instant_us, self.now_us)

    def moment_in(self, zone: str, instant_us: int) -> str:
        """An instant in a time zone, and in the local zone where that differs. "" = only the local zone."""
        if self.utc or not zone:
            return self.moment(instant_us)
        there, here = times.local(instant_us, zone), times.local(instant_us)
        shown, offset = there.isoformat(" ", "seconds")[:19], there.isoformat()[-6:]
        extra = "" if there.utcoffset() == here.utcoffset() else f", {here:%H:%M} here"
        return f"{shown} {offset}{extra} ({times.relative(instant_us, self.now_us)})"

    def moment(self, instant_us: int) -> str:
        """An instant in microseconds, absolute and relative."""
        absolute = times.absolute(instant_us, utc=self.utc)
        return f"{absolute} ({times.relative(instant_us, self.now_us)})"


PROGRESS_SECONDS = 0.25
"""The interval between two updates of a progress line."""


@contextmanager
def progress(text: str) -> Iterator[Callable[[str], None]]:
    """Show a line with the elapsed time on stderr while the block runs, if that is a terminal.

    Yields a function that changes the text. Print nothing else in the block; the line is erased at its end.
    """
    began, done = time.monotonic(), threading.Event()

    def update(new: str) -> None:
        nonlocal text
        text = new

    def draw() -> None:
        while not done.wait(PROGRESS_SECONDS):
            line = f"[{time.monotonic() - began:.0f} s] {clean(text)}"
            click.echo(f"\r{line[: shutil.get_terminal_size().columns - 1]}\x1b[K", nl=False, err=True, color=True)
        click.echo("\r\x1b[K", nl=False, err=True, color=True)

    if sys.stderr is None or not sys.stderr.isatty():
        yield update
        return
    thread = threading.Thread(target=draw, name="progress", daemon=True)
    thread.start()
    try:
        yield update
    finally:
        done.set()
        thread.join()


def width(text: str) -> int:
    """Columns a text takes on a terminal: two for a wide letter of East Asia, none for a combining mark."""
    if text.isascii():
        return len(text)
    return sum(
        0 if unicodedata.combining(char) else 2 if unicodedata.east_asian_width(char) in "WF" else 1 for char in text
    )


def clean(text: str) -> str:
    """Remove characters that could move the cursor or change the terminal. A job's command may hold anything."""
    return "".join(char if char.isprintable() else "�" for char in text)


def pairs(values: object) -> str:
    """`role=web, os=linux` of an object, sorted by key. A list is written as `to=a,b`."""
    if not isinstance(values, dict):
        return ""
    words = {key: ",".join(map(str, value)) if isinstance(value, list) else value for key, value in values.items()}
    return ", ".join(f"{key}={value}" for key, value in sorted(words.items()))


def write(chunk: bytes) -> None:
    """A job's own bytes, unchanged, at once."""
    click.echo(chunk, nl=False)


def _prints_unicode() -> bool:
    return sys.stdout is not None and (sys.stdout.encoding or "").lower().replace("-", "") == "utf8"


def _cell(value: object) -> str:
    return clean(" ".join(str(value).split())) if value not in (None, "") else NOTHING


def _all_numbers(column: Sequence[str]) -> bool:
    return any(cell.isdecimal() for cell in column) and all(cell.isdecimal() or cell == NOTHING for cell in column)


def _pad(cell: str, columns: int, *, right: bool = False) -> str:
    blanks = " " * (columns - width(cell))
    return blanks + cell if right else cell + blanks


def _title(padded: Sequence[str]) -> str:
    return click.style(GAP.join(padded).rstrip(), bold=True)


def _colored(names: Sequence[str], cells: Sequence[str], padded: Sequence[str]) -> str:
    styled = [
        click.style(shown, fg=COLORS[word])
        if name in STATES and (word := cell.partition(" ")[0].rstrip(":,")) in COLORS
        else shown
        for name, cell, shown in zip(names, cells, padded, strict=True)
    ]
    return GAP.join(styled).rstrip()
