"""Reads the query parameters of a request. A bad value raises InvalidRequest with the name of the parameter."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from datetime import UTC, tzinfo
from operator import itemgetter
from typing import Any

from msgspec import Struct

from meshcron.errors import InvalidRequest
from meshcron.service.schema import fields
from meshcron.service.schema.bodies import printable

INDEX_MAX = 2**53
"""The largest integer parameter. Every JSON client can represent it exactly."""

Row = dict[str, object]

_MEMBER = re.compile(r"(\w+)\[(.+)\]")


class Paging(Struct, frozen=True):
    """The requested page and sort order of a list. An `end` of None means no limit, and "" is the default `sort`."""

    start: int
    end: int | None
    sort: str
    descending: bool

    @property
    def length(self) -> int | None:
        """The maximum number of items, or None for no limit."""
        return None if self.end is None else max(0, self.end - self.start)

    def of[Item](self, items: Sequence[Item]) -> Sequence[Item]:
        """The requested page of a list that is already in ascending order."""
        return (items[::-1] if self.descending else items)[self.start : self.end]

    def of_rows(self, rows: Sequence[Row]) -> Sequence[Row]:
        """Sorts a short list and returns the requested page. Rows without a value come first. Raises InvalidRequest
        unless the sort column holds texts, numbers or flags."""
        if not self.sort or not rows:
            return self.of(rows)
        columns = [key for key in rows[0] if any(isinstance(row[key], str | int | float) for row in rows)]
        if self.sort not in columns:
            raise InvalidRequest("_sort", "is not a column to sort by", "use one of " + ", ".join(columns))
        value: Callable[[Row], Any] = itemgetter(self.sort)  # all of one type, or None
        return self.of(sorted(rows, key=lambda row: (value(row) is not None, value(row))))


class Query:
    """Query parameters by name. If a parameter is repeated, the last value counts; `all` returns every value."""

    def __init__(self, arguments: Mapping[str, Sequence[bytes]]) -> None:
        self._arguments = arguments

    def __contains__(self, name: str) -> bool:
        return name in self._arguments

    def __iter__(self) -> Iterator[str]:
        return iter(self._arguments)

    def without(self, names: Collection[str]) -> frozenset[tuple[str, tuple[bytes, ...]]]:
        """All parameters except `names`, for comparison with another query."""
        return frozenset((name, tuple(values)) for name, values in self._arguments.items() if name not in names)

    def all(self, name: str) -> list[str]:
        """Every value of a parameter."""
        return [_text(name, value) for value in self._arguments.get(name, ())]

    def text(self, name: str) -> str | None:
        """The value of a parameter, None when it is not given."""
        values = self._arguments.get(name)
        return _text(name, values[-1]) if values else None

    def whole(self, name: str, least: int = 0, most: int = INDEX_MAX) -> int | None:
        """The value as an integer."""
        given = self.text(name)
        if given is None:
            return None
        if not re.fullmatch(r"-?[0-9]{1,20}", given):
            raise InvalidRequest(
                name, f"{printable(given)!r} is not an integer", f"use an integer from {least} to {most}"
            )
        return fields.whole(least, most)(int(given), name)

    def flag(self, name: str) -> bool | None:
        """The value as true or false; given without a value it is true."""
        given = self.text(name)
        return None if given is None else given == "" or fields.flag_word(given, name)

    def instant(self, name: str, zone: tzinfo = UTC) -> int | None:
        """The value as a date or time, in microseconds. A date that ends a period includes its whole day."""
        given = self.text(name)
        return None if given is None else fields.instant(given, name, zone, is_end=name in {"until", "to"})

    def members(self, name: str) -> Iterator[tuple[str, str]]:
        """The parameters `name=key=value` and `name[key]=value`, as pairs of key and value."""
        for pair in filter(None, self.all(name) + self.all(f"{name}[]")):  # axios adds `[]` to the name of a list
            key, equals, value = pair.partition("=")
            if not equals:
                hint = f"write {name}=KEY=VALUE or {name}[KEY]=VALUE"
                raise InvalidRequest(name, f"{printable(pair)!r} does not have the form KEY=VALUE", hint)
            yield key, value
        for argument in self._arguments:
            match = _MEMBER.fullmatch(argument)
            if match and match[1] == name:
                for value in self.all(argument):
                    # Tornado decodes names as Latin-1, so this restores the original bytes.
                    yield _text(name, match[2].encode("latin-1")), value

    def page(self, columns: Collection[str] | None = None, *, descending: bool = False) -> Paging:
        """Reads `_start`, `_end`, `_sort` and `_order`; `descending` is the default order.

        `columns`: the allowed values of `_sort` for a list that has only one order. With None, the caller checks it.
        """
        start = self.whole("_start") or 0
        end = self.whole("_end")
        if end is not None and end < start:
            raise InvalidRequest("_end", "is less than _start", "use the number of the first item after the page")
        order = (self.text("_order") or ("DESC" if descending else "ASC")).upper()
        fields.choice("ASC", "DESC")(order, "_order")
        sort = self.text("_sort") or ""
        if sort and columns is not None and sort not in columns:
            hint = "use one of " + ", ".join(sorted(columns)) if columns else "leave it out"
            raise InvalidRequest("_sort", "is not a column to sort by", hint)
        return Paging(start=start, end=end, sort=sort, descending=order == "DESC")


def _text(name: str, value: bytes) -> str:
    try:
        return fields.line(fields.TEXT_CHARS_MAX)(value.decode("utf-8"), name)
    except UnicodeDecodeError:
        raise InvalidRequest(printable(name), "is not UTF-8", "percent-encode UTF-8") from None
