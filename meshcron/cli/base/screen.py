"""Command output: JSON for programs, or text, tables and local times for people."""

from __future__ import annotations

import json
import shutil
import sys
import threading
import time
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import click

from meshcron.cli.base import tables, times
from meshcron.cli.base.tables import EMPTY, GAP, INDENT, Cell, Layout, pad, width, wrap
from meshcron.domain.reasons import explained, reworded, shortlist

COLORS = {
    "success": "green",
    "alive": "green",
    "online": "green",
    "offline": "red",
    "machine": "yellow",  # machine offline
    "failed": "red",
    "timeout": "red",
    "lost": "red",
    "overdue": "red",
    "missed": "red",
    "unrunnable": "yellow",
    "no_report": "yellow",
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
"""The colors of states. Click drops them if stdout is not a terminal, and root.py drops them with NO_COLOR."""

STATES = frozenset({"STATE", "state", "status"})
"""The columns and fields that hold a state. Elsewhere "failed" may be a job's name, and "lost" a setting."""

TYPOGRAPHIC = "\u00a0\u2007\u2009\u202f\u3000\u200c\u200d\u200e\u200f"
"""The spaces, joiners and direction marks that French, Japanese, Persian, Hebrew and emoji need. They are harmless."""

NAMES_SHOWN = 5
"""The maximum number of names that a message lists."""


class Screen:
    """The output of one command. `as_json` and `utc` are its options, and `now_us` is its start time.

    With --json, only `result`, `listing` and `data` write to stdout, so that stdout stays valid JSON.
    """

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

    def listing(
        self,
        value: Any,
        titles: Sequence[str],
        rows: Iterable[Sequence[object]],
        empty: str,
        layout: Layout | None = None,
    ) -> None:
        """Print a list: `value` with --json, otherwise a table, or the message `empty` if `value` is empty."""
        self.result(value, lambda: self.table(titles, rows, layout) if value else self.note(empty))

    def data(self, value: Any) -> None:
        """Print indented JSON."""
        click.echo(json.dumps(value, indent=2, ensure_ascii=not _prints_unicode()))

    def line(self, text: str) -> None:
        """Print a line on stdout."""
        if not self.as_json:
            click.echo(clean(text))

    def write(self, chunk: bytes) -> None:
        """Write a job's output to stdout, unchanged and unbuffered."""
        if not self.as_json:
            click.echo(chunk, nl=False)
            if sys.platform == "win32":  # click does not flush the bytes that it writes to a console
                sys.stdout.flush()

    def note(self, text: str) -> None:
        """Print a line on stderr."""
        click.echo(clean(text), err=True)

    def hint(self, text: str) -> None:
        """Print advice for interactive users on stderr, except with --json."""
        if not self.as_json:
            self.note(text)

    def warning(self, text: str) -> None:
        """Print a warning on stderr."""
        warn(text)

    def table(self, titles: Sequence[str], rows: Iterable[Sequence[object]], layout: Layout | None = None) -> None:
        """Print aligned columns. On a terminal, the table is fitted to the width as `layout` specifies."""
        if self.as_json:
            return
        limit = terminal_width()
        cells = [[_cell(value) for value in row] for row in rows]
        table = tables.fitted(titles, cells, limit, layout or Layout()) if limit else tables.unlimited(titles, cells)
        header, *body = table.rows()
        for line in header:
            click.echo(click.style(GAP.join(line).rstrip(), bold=True))
        for number, lines in enumerate(body):
            for line in lines:
                parts = zip(table.columns, line, strict=True)
                click.echo(
                    GAP.join(_colored(column.title, column.cells[number], part) for column, part in parts).rstrip()
                )
            if table.details and table.details[number]:
                for text in wrap(table.details[number], limit - len(INDENT)):
                    click.echo(INDENT + text)
        if table.hidden:
            for text in wrap(f"Hidden columns: {', '.join(table.hidden)}. Add --wide to show them.", limit):
                click.echo(click.style(text, dim=True))

    def fields(self, rows: Iterable[tuple[str, object]], wrapped: Container[str] = ()) -> None:
        """Print one name and value per line, and omit empty values.

        On a terminal, a value keeps its line breaks, and the values named in `wrapped` are fitted to the width.
        """
        if self.as_json:
            return
        shown = [(name, str(value)) for name, value in rows if value not in (None, "", (), [], {})]
        longest = max((width(name) for name, _ in shown), default=0)
        limit, indent = terminal_width(), " " * longest + GAP
        for name, value in shown:
            lines = clean_lines(value) if limit else [clean(value)]
            if limit > len(indent) and name in wrapped:
                lines = [part for line in lines for part in wrap(line, limit - len(indent))]
            text = f"\n{indent}".join(lines)
            click.echo(click.style(pad(name, longest), bold=True) + GAP + _colored(name, text, text.rstrip()))

    def time_cell(self, text: object) -> Cell:
        """A timestamp of the API as a table cell. Its short form is that of `ago`."""
        instant_us = times.read(text)
        return Cell(EMPTY, EMPTY) if instant_us is None else Cell(self.moment(instant_us), self.ago(instant_us))

    def when(self, text: object) -> str:
        """Format an API timestamp: `2026-01-31 14:05:00 (in 3m)`, or "-" for never."""
        instant_us = times.read(text)
        return EMPTY if instant_us is None else self.moment(instant_us)

    def ago(self, instant_us: int) -> str:
        """A time relative to now, or absolute with --utc."""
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
            line = wrap(line, _columns() - 1)[0]
            click.echo(f"\r{line}\x1b[K", nl=False, err=True, color=True)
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


def terminal_width() -> int:
    """The width of the terminal on stdout, or 0 if stdout is not a terminal. COLUMNS overrides the width."""
    return _columns() if sys.stdout is not None and sys.stdout.isatty() else 0


def _columns() -> int:
    return shutil.get_terminal_size().columns


def warn(text: str) -> None:
    """Print a warning on stderr, in red."""
    click.echo(click.style(f"warning: {clean(text)}", fg="red"), err=True)


def clean(text: str) -> str:
    """Replace non-printable characters, so that untrusted text cannot control the terminal."""
    return "".join(char if char.isprintable() or char in TYPOGRAPHIC else "�" for char in text)


def clean_lines(text: str) -> list[str]:
    """The lines of a text such as a script, each cleaned. Tabs become spaces."""
    return [clean(line.expandtabs()) for line in text.removesuffix("\n").split("\n")]


def listed(names: Iterable[str], most: int = NAMES_SHOWN) -> str:
    """`a, b, c`, or `a, b and 7 more`. Duplicates are removed."""
    return shortlist(list(dict.fromkeys(names)), most)


def pairs(values: object) -> str:
    """`role=web, os=linux` of an object, sorted by key. A list is written as `to=a,b`."""
    if not isinstance(values, dict):
        return ""
    words = {key: ",".join(map(str, value)) if isinstance(value, list) else value for key, value in values.items()}
    return ", ".join(f"{key}={value}" for key, value in sorted(words.items()))


def _prints_unicode() -> bool:
    return sys.stdout is not None and (sys.stdout.encoding or "").lower().replace("-", "") == "utf8"


def _cell(value: object) -> Cell:
    if isinstance(value, Cell):
        return Cell(*map(_cell_text, value))
    text = _cell_text(value)
    return Cell(text, text)


def _cell_text(value: object) -> str:
    if value in (None, ""):
        return EMPTY
    text = clean(" ".join(str(value).split()))
    if not text.isascii() and terminal_width():  # an escape for an unsupported character counts toward the width
        return text.encode(sys.stdout.encoding, "backslashreplace").decode(sys.stdout.encoding)
    return text


def _colored(title: str, value: str, text: str) -> str:
    """`text` in the color of `value`, if `title` is a column or field with states."""
    color = COLORS.get(value.partition(" ")[0].rstrip(":,")) if title in STATES else None
    content = text.rstrip()
    return click.style(content, fg=color) + text[len(content) :] if color and content else text


def reason_text(stored: str) -> str:
    """Return a stored reason in standard terms on a terminal. Piped output keeps the text that scripts may match."""
    return reworded(stored) if terminal_width() else explained(stored)
