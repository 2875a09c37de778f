"""Pages and sorts lists of executions, and reads and renders them slice by slice."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from operator import itemgetter
from typing import Any

from meshcron.api.schema import views
from meshcron.api.schema.bodies import JsonObject
from meshcron.api.schema.query import Paging
from meshcron.domain.model import Execution, Selection
from meshcron.errors import InvalidRequest
from meshcron.pacing import batches
from meshcron.service.service import Service

NATURAL = frozenset({"id", "started_at", "scheduled_at", "group", "run_id"})
"""Columns that need no sorting: executions are stored in the order in which they were decided."""

PAGE_ROWS = 200
"""How many executions one database query reads."""

SORTED_MAX = 1000
"""The most executions that can be sorted by another column. A job usually keeps 100 runs."""

COLUMNS = ("finished_at", "node_name", "status", "success", "attempt", "trigger", "duration_ms", "lateness_ms")
"""The other columns to sort by."""

Read = Callable[[int, int], tuple[list[Execution], int]]
"""Takes an offset and a count. Returns those executions, and the length of the whole list."""


def slices(service: Service, executions: Sequence[Execution], limit: int | None) -> Iterator[list[JsonObject]]:
    """Renders executions of any jobs, in batches."""
    return batches(views.execution(each, service.job_name(each.uid), output_limit=limit) for each in executions)


def of_job(
    service: Service, name: str, page: Paging, limit: int | None, only: Selection
) -> tuple[Iterator[list[JsonObject]], int]:
    """A page of one job's executions, and how many there are. Raises UnknownJob, InvalidRequest."""

    def read(offset: int, most: int) -> tuple[list[Execution], int]:
        return service.executions(name, newest_first=page.descending, offset=offset, limit=most, only=only)

    return _paged(read, name, page, limit)


def of_these(
    oldest_first: list[Execution], name: str, page: Paging, limit: int | None
) -> tuple[Iterator[list[JsonObject]], int]:
    """Like `of_job`, for executions that were already read."""
    ordered = oldest_first[::-1] if page.descending else oldest_first
    return _paged(lambda offset, most: (ordered[offset : offset + most], len(ordered)), name, page, limit)


def _paged(read: Read, name: str, page: Paging, limit: int | None) -> tuple[Iterator[list[JsonObject]], int]:
    if page.sort and page.sort not in NATURAL:
        return _sorted(read, name, page, limit)
    first, total = _slice(read, page, page.start)
    return _pages(read, name, page, first, limit), total


def _slice(read: Read, page: Paging, offset: int) -> tuple[list[Execution], int]:
    return read(offset, PAGE_ROWS if page.end is None else max(0, min(PAGE_ROWS, page.end - offset)))


def _pages(
    read: Read, name: str, page: Paging, first: list[Execution], limit: int | None
) -> Iterator[list[JsonObject]]:
    some, offset = first, page.start
    while some:
        yield [views.execution(each, name, output_limit=limit) for each in some]
        offset += len(some)
        some = _slice(read, page, offset)[0] if len(some) == PAGE_ROWS else []


def _sorted(read: Read, name: str, page: Paging, limit: int | None) -> tuple[Iterator[list[JsonObject]], int]:
    if page.sort not in COLUMNS:
        raise InvalidRequest("_sort", "is not a column to sort by", "one of id, " + ", ".join(COLUMNS))
    found, total = read(0, SORTED_MAX)
    if total > SORTED_MAX:
        raise InvalidRequest("_sort", f"sorts at most {SORTED_MAX} executions, of {total}", "_sort=started_at")
    shown = [views.execution(each, name, output_limit=limit) for each in found]
    column: Callable[[JsonObject], Any] = itemgetter(page.sort)  # all of one type
    shown.sort(key=column, reverse=page.descending)
    return iter([shown[page.start : page.end]]), total
