"""Table layout: one line per row for a pipe, or fitted to the width of a terminal."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, islice, takewhile, zip_longest
from typing import NamedTuple

lazy import wcwidth

GAP = "  "
"""The separator between columns."""

INDENT = "  "
"""The prefix of a detail line below its row."""

EMPTY = "-"
"""The placeholder for an empty cell, so that scripts can count columns."""

READABLE_WIDTH = 18
"""Optional columns are hidden before another column is wrapped to less than this."""

WORD_WIDTH_MAX = 28
"""Optional columns are also hidden to keep words up to this width, such as job names, on one line."""

TERMINAL_TITLES = {
    "AGENT": "MACHINE",
    "BY": "TRIGGER",
    "MADE": "CREATED",
    "TOLD OF": "EVENTS",
    "TOOK": "DURATION",
    "WHERE": "MACHINES",
}
"""Titles that differ on a terminal. Piped tables keep the released titles, because scripts may read them."""

CHAR_WIDTH_MAX = 2


class Cell(NamedTuple):
    """The text of a cell, and a shorter form for a narrow terminal."""

    full: str
    short: str


class Layout(NamedTuple):
    """How a table adapts to a narrow terminal. The default keeps all columns, and wraps long cells."""

    extra: tuple[str, ...] = ()
    """The titles of the columns that only fill spare room, least important first. No footer names them."""
    optional: tuple[str, ...] = ()
    """The titles of the columns that may be hidden, least important first. A footer names those not in `extra`."""
    detail: str = ""
    """The title of a column of long texts that may move to a separate line below each row."""
    wide: bool = False
    """Whether to ignore the width of the terminal, and print each row on one line."""


class Column(NamedTuple):
    title: str
    heading: str
    """The title as it is printed."""
    cells: list[str]

    @property
    def full_width(self) -> int:
        return max(map(width, [self.heading, *self.cells]))

    @property
    def readable_width(self) -> int:
        """The width below which wrapping splits names or makes text hard to read."""
        longest_word = max((width(word) for cell in self.cells for word in cell.split()), default=0)
        return min(self.full_width, max(READABLE_WIDTH, min(longest_word, WORD_WIDTH_MAX)))

    @property
    def has_values(self) -> bool:
        return any(cell != EMPTY for cell in self.cells)

    @property
    def is_numeric(self) -> bool:
        return self.has_values and all(cell.isdecimal() or cell == EMPTY for cell in self.cells)


class Table(NamedTuple):
    """A table that is ready to print."""

    columns: list[Column]
    widths: list[int]
    details: Sequence[str] = ()
    """For each row, the text to print below it."""
    hidden: Sequence[str] = ()
    """The headings of the hidden columns that have values, except the extra columns."""

    def rows(self) -> Iterator[list[Sequence[str]]]:
        """The lines of the header, then those of each row. A line is a sequence of padded cells."""
        alignments = [column.is_numeric for column in self.columns]
        for cells in zip(*([column.heading, *column.cells] for column in self.columns), strict=True):
            lines = zip_longest(*map(wrap, cells, self.widths, strict=True), fillvalue="")
            yield [list(map(pad, line, self.widths, alignments, strict=True)) for line in lines]


def unlimited(titles: Sequence[str], rows: Sequence[Sequence[Cell]]) -> Table:
    """A table with all columns at their full width."""
    columns = [Column(title, title, [row[at].full for row in rows]) for at, title in enumerate(titles)]
    return Table(columns, [column.full_width for column in columns])


def fitted(titles: Sequence[str], rows: Sequence[Sequence[Cell]], limit: int, layout: Layout) -> Table:
    """A table for a terminal that is `limit` columns wide.

    A table that is too wide first uses short cells, then moves its detail column below the rows, then omits extra
    columns, then hides optional columns, and finally wraps the widest columns. No cell is truncated.
    """
    full = unlimited(titles, rows).columns
    columns = [column._replace(heading=TERMINAL_TITLES.get(column.title, column.title)) for column in full]
    if layout.wide or _total(column.full_width for column in columns) <= limit:
        return Table(columns, [column.full_width for column in columns])
    columns = [column._replace(cells=[row[at].short for row in rows]) for at, column in enumerate(columns)]
    details: list[str] = []
    if layout.detail and _total(column.full_width for column in columns) > limit:
        details = ["" if cell == EMPTY else cell for cell in columns.pop(titles.index(layout.detail)).cells]
    for column in _in_hiding_order(columns, layout.extra):
        if _total(column.full_width for column in columns) > limit:
            columns.remove(column)
    shown = list(columns)
    for column in _in_hiding_order(columns, layout.optional):
        if _total(column.readable_width for column in shown) > limit:
            shown.remove(column)
    hidden = [column.heading for column in columns if column not in shown and column.has_values]
    return Table(shown, _widths(shown, limit), details, hidden)


def _in_hiding_order(columns: Sequence[Column], titles: Sequence[str]) -> list[Column]:
    """The columns with these titles, in that order, but the empty ones first."""
    named = [column for title in titles for column in columns if column.title == title]
    return sorted(named, key=lambda column: column.has_values)


def _widths(columns: Sequence[Column], limit: int) -> list[int]:
    """Narrow the widest columns until the table fits: first to their readable width, then as far as necessary."""
    widths = [min(column.full_width, limit) for column in columns]
    for minimums in ([column.readable_width for column in columns], [CHAR_WIDTH_MAX] * len(columns)):
        while _total(widths) > limit and (spare := [at for at, least in enumerate(minimums) if widths[at] > least]):
            widths[max(reversed(spare), key=widths.__getitem__)] -= 1
    return widths


def _total(widths: Iterable[int]) -> int:
    return sum(width + len(GAP) for width in widths) - len(GAP)


def width(text: str) -> int:
    """The number of terminal columns that a printable text takes."""
    if text.isascii():
        return len(text)
    return wcwidth.width(text)


def _graphemes(text: str) -> Iterator[str]:
    """The parts of a text that a line break must not divide, such as a letter with its accent."""
    if text.isascii():
        return iter(text)
    return wcwidth.iter_graphemes(text)


def wrap(text: str, limit: int) -> list[str]:
    """Break a text into lines of at most `limit` columns, at spaces if possible. `textwrap` counts only characters."""
    lines: list[str] = []
    while width(text) > limit:
        fitting = sum(1 for _ in takewhile(limit.__ge__, accumulate(map(width, _graphemes(text)))))
        end = sum(map(len, islice(_graphemes(text), max(1, fitting))))
        if end == len(text):  # a single character is wider than the limit
            break
        if (space := text.rfind(" ", 0, end + 1)) > 0:
            end = space
        lines.append(text[:end])
        text = text[end:].lstrip(" ")
    return [*lines, text]


def pad(text: str, columns: int, right: bool = False) -> str:
    """Fill a text with spaces to a width."""
    spaces = " " * (columns - width(text))
    return spaces + text if right else text + spaces
