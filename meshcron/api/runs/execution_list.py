"""Pages and sorts lists of executions, and reads and renders them in batches."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from operator import itemgetter
from typing import Annotated, Any

from msgspec.structs import replace

from meshcron.api.base.operation import Listing
from meshcron.api.base.parameters import Parameter
from meshcron.containment import Contained
from meshcron.domain.model import Execution, Selection
from meshcron.errors import InvalidRequest, UnknownJob
from meshcron.pacing import batches
from meshcron.service.schema.execution_json import ExecutionJson, execution_json
from meshcron.service.schema.json_types import about
from meshcron.service.schema.query import Paging
from meshcron.service.service import Service

NATURAL = frozenset({"id", "started_at", "scheduled_at", "group", "run_id"})
"""Columns that need no sorting: executions are stored in the order in which they were decided."""

PAGE_ROWS = 200
"""How many executions one database query reads."""

SORTED_MAX = 1000
"""The most executions that can be sorted by another column. A job usually keeps 100 runs."""

COLUMNS = ("finished_at", "node_name", "status", "success", "attempt", "trigger", "duration_ms", "lateness_ms")
"""The other columns to sort by."""

OUTPUT_SIZE_LIMIT = Parameter(
    "output_size_limit", Annotated[int, about("Return at most this many bytes from the end of each output.", 0)]
)

Read = Callable[[int, int], tuple[list[Execution], int]]
"""Takes an offset and a count. Returns those executions, and the length of the whole list."""


def of_any_jobs(
    service: Service, executions: Sequence[Execution], limit: int | None, total: int | None = None
) -> Listing[ExecutionJson]:
    """Renders executions that were already read and paged."""
    rows = (_row(execution, service.job_name(execution.uid), limit) for execution in executions)
    return Listing(batches(rows), total)


def _row(execution: Execution, name: str, limit: int | None) -> ExecutionJson:
    """An execution that cannot be described keeps its IDs and its status, and its reason names the cause."""
    errors: dict[str, str] = {}
    with Contained(name, errors):
        return execution_json(execution, name, output_limit=limit)
    reason = f"its details cannot be shown because of an internal error: {errors[name]}"
    bare = replace(execution, scheduled_wall_us=0, until_wall_us=0, env=None, usage=None, reason=reason)
    return execution_json(bare, name, output_limit=limit)


def of_job(service: Service, name: str, page: Paging, limit: int | None, only: Selection) -> Listing[ExecutionJson]:
    """A page of one job's executions, and how many there are. Raises UnknownJob, InvalidRequest."""
    uid = service.job(name).uid

    def read(offset: int, most: int) -> tuple[list[Execution], int]:
        view = service.job_by_uid(uid)  # between two slices, the name may pass to another job
        if view is None:
            raise UnknownJob(name)
        return service.executions(view.job.name, newest_first=page.descending, offset=offset, limit=most, only=only)

    return _paged(read, name, page, limit)


def of_these(oldest_first: list[Execution], name: str, page: Paging, limit: int | None) -> Listing[ExecutionJson]:
    """Like `of_job`, for executions that were already read."""
    ordered = oldest_first[::-1] if page.descending else oldest_first
    return _paged(lambda offset, most: (ordered[offset : offset + most], len(ordered)), name, page, limit)


def _paged(read: Read, name: str, page: Paging, limit: int | None) -> Listing[ExecutionJson]:
    if page.sort and page.sort not in NATURAL:
        return _sorted(read, name, page, limit)
    first, total = _slice(read, page, page.start)
    return Listing(_pages(read, name, page, first, limit), total)


def _slice(read: Read, page: Paging, offset: int) -> tuple[list[Execution], int]:
    return read(offset, PAGE_ROWS if page.end is None else max(0, min(PAGE_ROWS, page.end - offset)))


def _pages(
    read: Read, name: str, page: Paging, first: list[Execution], limit: int | None
) -> Iterator[list[ExecutionJson]]:
    some, offset = first, page.start
    while some:
        yield [execution_json(execution, name, output_limit=limit) for execution in some]
        offset += len(some)
        some = _slice(read, page, offset)[0] if len(some) == PAGE_ROWS else []


def _sorted(read: Read, name: str, page: Paging, limit: int | None) -> Listing[ExecutionJson]:
    if page.sort not in COLUMNS:
        raise InvalidRequest("_sort", "is not a column to sort by", "use one of id, " + ", ".join(COLUMNS))
    found, total = read(0, SORTED_MAX)
    if total > SORTED_MAX:
        raise InvalidRequest(
            "_sort", f"supports at most {SORTED_MAX} executions, but there are {total}", "use _sort=started_at"
        )
    shown = [execution_json(execution, name, output_limit=limit) for execution in found]
    column: Callable[[ExecutionJson], Any] = itemgetter(page.sort)  # all of one type
    shown.sort(key=column, reverse=page.descending)
    return Listing([shown[page.start : page.end]], total)
