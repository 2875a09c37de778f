"""Parses a list of dates, written manually or exported from a spreadsheet as CSV."""

from __future__ import annotations

import csv
import re
from datetime import date
from typing import NamedTuple

from meshcron.errors import InvalidRequest

DATE_HINT = "write a date such as 2026-12-25, or 2026-12-24..2027-01-02 for several days"

PREAMBLE_LINES_MAX = 20
"""The number of leading lines that are searched for the header of a table."""

TRAILING_CHARS_MAX = 60
"""The number of trailing characters of a line that are searched for a date after a name."""

_DATE = r"(\d{4}-\d\d-\d\d|\d{4}/\d\d/\d\d|\d{8}|\d\d?\.\d\d?\.\d{4})(?:[ T]00:00(?::00)?)?"
_RANGE = rf"\"?{_DATE}\"?(?:\s*+(?:\.\.|-|\u2013|/|to|until)\s*+{_DATE})?"
_CELL = re.compile(_RANGE, re.ASCII)
_DATE_FIRST = re.compile(rf"{_RANGE}(?:[\s,;:]+(.*))?", re.ASCII)
_DATE_LAST = re.compile(rf"[\s:]{_RANGE}$", re.ASCII)
_SLASHED = re.compile(r"(?<![\d/])\d\d?/\d\d?/\d{2,4}\b", re.ASCII)
_YEARS = re.compile(r"\b(?:19|20)\d\d(?:[/\u2013-]\d\d(?:\d\d)?)?\b", re.ASCII)
_DIGIT = re.compile(r"\d", re.ASCII)
_SPACE = re.compile(r"[^\S\t]")  # also a no-break space, which text from a web page has
_QUOTED = re.compile(r'"[^"]*"')
_SEPARATOR_LINE = re.compile(r'"?sep=([^\w"])"?[,;]*', re.IGNORECASE)
_END_COLUMN = re.compile(r"(?<![a-z])(?:end|to|until|last|bis|ende|fin)(?:date)?(?![a-z])", re.IGNORECASE)
_SEPARATORS = "\t;,|"


class _Row(NamedTuple):
    number: int
    whole: str
    text: str
    """The line without its comment."""
    cells: list[str]


def read_date_list(text: str) -> list[tuple[date, date, str]]:
    """Parse a list of dates into (first day, last day, name) entries. Raises InvalidRequest with the line number."""
    rows = _rows(text)
    start = _first_entry(rows)
    header, rows = rows[start - 1].cells if start else [], rows[start:]
    if len(rows) > 1 and _has_date_last(rows[0]) and not any(map(_has_date_last, rows[1:])):
        raise _wrong(rows[0], "may be a title or a day", "put # before a title, and write a day with its date first")
    return [_entry(row, header) for row in rows]


def _rows(text: str) -> list[_Row]:
    """Split the text into rows, omitting empty lines, comments and Excel's `sep=` line."""
    rows: list[_Row] = []
    separators, width = _SEPARATORS, 0
    for number, whole in enumerate(text.splitlines(), 1):
        line = _SPACE.sub(" ", whole.partition("#")[0]).strip()
        if not rows and (named := _SEPARATOR_LINE.fullmatch(whole)):
            separators = named[1]
        elif line.strip(f'{separators}" '):
            cells = _cells(line, separators)
            if "\t" in line:  # leading tabs are empty cells, as far as an earlier row has more cells. Others indent
                leading_tabs = len(whole) - len(whole.lstrip("\t"))
                cells = [""] * min(leading_tabs, width - len(cells)) + cells
                width = max(width, len(cells))
            rows.append(_Row(number, whole, line.strip(",;"), cells))
    return rows


def _cells(line: str, separators: str) -> list[str]:
    unquoted = _QUOTED.sub("", line)
    separator = next((separator for separator in separators if separator in unquoted), separators[0])
    try:
        cells = next(csv.reader([line], delimiter=separator, skipinitialspace=separator != " "))
    except csv.Error:  # a cell of more than 128 KiB
        return [line]
    return [cell.strip() for cell in cells]


def _first_entry(rows: list[_Row]) -> int:
    """Return the index of the first data row, after any titles and the header."""
    start = 0
    for at, row in enumerate(rows[:PREAMBLE_LINES_MAX]):
        if _DATE_FIRST.fullmatch(row.text) or any(map(_CELL.fullmatch, row.cells)):
            above = rows[at - 1].cells if at else []
            is_header = len(above) == len(row.cells) > 1 and not _DIGIT.search("".join(above))
            return at if is_header else start
        if start == at and any(map(str.isalpha, row.text)) and not _DIGIT.search(_YEARS.sub("", row.text)):
            start += 1
    return start


def _has_date_last(row: _Row) -> bool:
    """Whether the row is free text that ends with a date."""
    if _DATE_FIRST.fullmatch(row.text) or any(map(_CELL.fullmatch, row.cells)):
        return False
    return bool(_DATE_LAST.search(row.text[-TRAILING_CHARS_MAX:]))


def _entry(row: _Row, header: list[str]) -> tuple[date, date, str]:
    dates = {at: found for at, cell in enumerate(row.cells) if (found := _CELL.fullmatch(cell))}
    leading = _DATE_FIRST.fullmatch(row.text)
    begins_with_date_cell = bool(dates) and not any(row.cells[: min(dates)])
    if begins_with_date_cell or (dates and not leading):
        first, last = _from_columns(row, dates, header)
        name = ", ".join(cell for at, cell in enumerate(row.cells) if at not in dates and cell and not cell.isdigit())
    elif leading:
        first, last, name = _day(leading[1], row), _day(leading[2] or leading[1], row), leading[3] or ""
    elif trailing := _DATE_LAST.search(row.text, max(0, len(row.text) - TRAILING_CHARS_MAX)):
        first, last = _day(trailing[1], row), _day(trailing[2] or trailing[1], row)
        name = row.text[: trailing.start()].rstrip(" :-")
    elif _SLASHED.search(row.text):
        why = "is ambiguous: the month comes first in some countries"
        raise _wrong(row, why, "write the year first: 2026-12-25")
    else:
        raise _wrong(row, "is not a date")
    if last < first:
        raise _wrong(row, "ends before it begins")
    return first, last, (name or row.whole.partition("#")[2]).strip().strip('"')


def _from_columns(row: _Row, dates: dict[int, re.Match[str]], header: list[str]) -> tuple[date, date]:
    """Return the first and last day of a table row. A second date ends a range only if its column header says so."""
    (at, found), *others = dates.items()
    first, last = _day(found[1], row), _day(found[2] or found[1], row)
    for column, other in others:
        if column < len(header) and _END_COLUMN.search(header[column]):
            return first, _day(other[1], row)
    may_be_range = any(row.cells[:at]) or at + 1 in dates
    if may_be_range and any(_day(other[1], row) != first for _, other in others):
        raise _wrong(row, "has two dates", "name the columns from and to, write FIRST..LAST, or put each on a line")
    return first, last


def _day(word: str, row: _Row) -> date:
    try:
        if "." in word:
            day, month, year = map(int, word.split("."))
            return date(year, month, day)
        return date.fromisoformat(word.replace("/", "-"))
    except ValueError:
        why = f"line {row.number}: there is no day {word} ({_shown(row)})"
        raise InvalidRequest("text", why, DATE_HINT) from None


def _wrong(row: _Row, why: str, hint: str = DATE_HINT) -> InvalidRequest:
    return InvalidRequest("text", f"line {row.number}: {_shown(row)} {why}", hint)


def _shown(row: _Row) -> str:
    return ascii(row.whole.strip()[:40])
