"""Splits a list of dates into rows and cells. A plain list is a CSV file with one column."""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from meshcron.core.schedule.written_dates import DATE
from meshcron.errors import InvalidRequest

SEPARATORS = "\t;,|"

SAMPLE_LINES = 200
"""The number of lines that decide which separator a file has."""

CLOSE_QUOTE = 'close the quotation mark, or write "" for one in a name'

_SPACE = re.compile(r"[^\S\t]|[\0\u200b\ufeff]")  # text from a web page also has invisible ones
_SEPARATOR_LINE = re.compile(r'"?sep=([^\w"])"?[,;]*', re.IGNORECASE)
_NOT_A_CELL = r"(?!(?:N/?[AV]|[A-Z/0]{3,8}[!?])(?:[\0\t;,|]|$)|[\0\t;,]\w\D*+$)"
"""A cell may begin with #: the error of a formula, such as #REF!, or the title of the row numbers."""
_COMMENT_LINE = re.compile(rf'\s*"?#{_NOT_A_CELL}')
_COMMENT = re.compile(rf"(?<![^\W\d])#(?!\d{{1,3}}\b){_NOT_A_CELL}(.*)")
_HIDDEN_CELL = re.compile(r'^"?#{3,}"?[\t;,|]+"?\w|[\t;,|]"?#{3,}+"?(?:[\t;,|]|$)')
"""What a spreadsheet shows instead of a date that does not fit its column. It would be read as a comment."""


class Row(NamedTuple):
    """A line, or several if a quoted cell has line breaks."""

    number: int
    lines: list[str]
    cells: list[str]
    comment: str

    def error(self, why: str, hint: str) -> InvalidRequest:
        """The error that refuses this row."""
        return InvalidRequest("text", f"line {self.number}: {self.lines[0].strip()[:40]!r} {why}", hint)


def read_rows(text: str) -> Iterator[Row]:
    """Yield the rows of a file, without empty rows, comments and Excel's `sep=` line. Raises InvalidRequest."""
    lines = [_SPACE.sub(" ", line) for line in text.splitlines()]
    if lines and (named := _SEPARATOR_LINE.fullmatch(lines[0])):
        separator, lines[0] = named[1], ""
    else:
        separator = _separator([line.partition(" # ")[0] for line in lines if not _COMMENT_LINE.match(line)])
    row_lines: list[str] = []

    def feed() -> Iterator[str]:
        for line in lines:
            row_lines.append(line)
            if _HIDDEN_CELL.search(line) and not line.startswith("# "):
                raise Row(number, [line], [], "").error(
                    "has ### instead of a value", "widen that column, and save again"
                )
            is_comment = len(row_lines) == 1 and _COMMENT_LINE.match(line)  # a quotation mark in it opens no cell
            yield "\n" if is_comment else f"{line}\n"

    number = 1
    try:
        for record in csv.reader(feed(), delimiter=separator, skipinitialspace=separator != " "):
            cells, comment = _without_comment(record, separator)
            if "".join(cells).strip(f'{SEPARATORS}" -=:'):
                yield Row(number, row_lines.copy(), cells, comment)
            number += len(row_lines)
            row_lines.clear()
    except csv.Error:
        raise Row(number, row_lines, [], "").error("has too long a cell", f"shorten it, or {CLOSE_QUOTE}") from None


def _separator(lines: list[str]) -> str:
    """Return the separator that most often stands beside a date."""
    beside: Counter[str] = Counter()
    for line in lines[:SAMPLE_LINES]:
        if '"' not in line and any("," in written[0] for written in DATE.finditer(line)):  # March 4, 2027
            beside[","] -= SAMPLE_LINES
        beside.update(re.findall(r'([\t;,|])[" ]{0,3}\0', marked := DATE.sub("\0", line)))
        beside.update(re.findall(r'\0[" :\d]{0,12}([\t;,|])', marked))
    return max(SEPARATORS, key=beside.__getitem__)


def _without_comment(cells: list[str], separator: str) -> tuple[list[str], str]:
    """Cut off the comment at the end of a row. A # before a cell with only a date is part of a name."""
    text, comment = "\0".join(cells), ""
    if "#" in text:
        last_date = max((at for at, cell in enumerate(cells) if DATE.fullmatch(cell.strip())), default=0)
        if found := _COMMENT.search(text, len("\0".join(cells[:last_date]))):
            text, comment = text[: found.start()] + text[found.end() :], found[1].replace("\0", separator)
    return [" ".join(cell.split()) for cell in text.split("\0")], comment.strip(f"{SEPARATORS} ")
