"""Serves `GET /v1/day`: the past runs and upcoming ticks of each job in a time window."""

from __future__ import annotations

from itertools import islice
from typing import Annotated, NotRequired, TypedDict

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import END, START, TOTAL_COUNT, Parameter
from meshcron.containment import attempt_async
from meshcron.domain.constants import DAY_US
from meshcron.errors import InvalidRequest
from meshcron.pacing import paced
from meshcron.service.reads.day import JobDay, day_of, jobs_of_day
from meshcron.service.schema.json_types import From, Time, about
from meshcron.service.schema.query import Query
from meshcron.service.sources import JobAttributes
from meshcron.service.timeline import Mark, Window, hours_around, marks
from meshcron.text.times import instant_text

DAYS_MAX = 7

JOBS_DEFAULT = 60
JOBS_MAX = 500
"""The most jobs in one response. The runs of each are read from the disk: about 1 ms."""

TICKS_MAX = 100
"""The most upcoming ticks that are shown for one job."""


class MarkJson(From):
    """One run, or several successful runs that are close together."""

    to: Time
    status: str
    runs: NotRequired[int]
    run_id: NotRequired[str]
    due: NotRequired[Time]
    mended: NotRequired[bool]


class JobDayJson(TypedDict):
    job: str
    marks: list[MarkJson] | None
    next: list[Time] | None
    kept_from: NotRequired[Annotated[Time, about("Of older runs, the history has at most some failures.")]]
    error: NotRequired[Annotated[str, about("The cause, if an internal error keeps the row from being shown.")]]


class DayHandler(Handler):
    @operation(
        Section.EXECUTIONS,
        "viewer",
        "Show the timeline of past and upcoming runs",
        Parameter("from", Time),
        Parameter("to", Time),
        START,
        END,
        TOTAL_COUNT,
    )
    async def get(self) -> Listing[JobDayJson]:
        """A row for each job, the most important ones first."""
        job_cache, now_us = self.context.job_cache, self.context.wall_clock_us()
        window, page = _parse_query(self.query, now_us), self.query.page(())
        first, others = jobs_of_day(job_cache, window)
        length = min(JOBS_DEFAULT if page.length is None else page.length, JOBS_MAX)
        chosen = [*first, *others][page.start : page.start + length]
        rows = [await self._contained_row(attrs, window, now_us) async for attrs in paced(chosen)]
        return Listing(([row] for row in rows), len(first) + len(others))

    async def _contained_row(self, attrs: JobAttributes, window: Window, now_us: int) -> JobDayJson:
        name = attrs.job.name

        async def row() -> JobDayJson:
            return _row(name, await day_of(self.context.job_cache, attrs, window, now_us), now_us)

        shown = await attempt_async(self.job_errors, name, row())
        return shown or {"job": name, "marks": None, "next": None, "error": self.job_errors[name]}


def _parse_query(query: Query, now_us: int) -> Window:
    """The requested window; by default 18 hours back and 6 ahead. Raises InvalidRequest."""
    from_us, to_us = query.instant("from") or 0, query.instant("to") or 0
    if not from_us and not to_us:
        return hours_around(now_us)
    from_us = from_us or max(0, to_us - DAY_US)
    to_us = to_us or from_us + DAY_US
    if from_us >= to_us:
        raise InvalidRequest("to", "is not after from", f"choose a time after {instant_text(from_us)}")
    if to_us - from_us > DAYS_MAX * DAY_US:
        last = instant_text(from_us + DAYS_MAX * DAY_US)
        raise InvalidRequest("to", f"is more than {DAYS_MAX} days after from", f"choose {last} or earlier")
    return Window(from_us, to_us)


def _row(name: str, day: JobDay, now_us: int) -> JobDayJson:
    row: JobDayJson = {
        "job": name,
        "marks": [_mark(mark) for mark in marks(day.runs, now_us)],
        "next": [instant_text(tick) for tick in islice(day.ticks, TICKS_MAX)],
    }
    if day.kept_from_us:
        row["kept_from"] = instant_text(day.kept_from_us)
    return row


def _mark(mark: Mark) -> MarkJson:
    start, end, run = instant_text(mark.from_us), instant_text(mark.to_us), mark.run
    if run is None:
        return {"from": start, "to": end, "runs": mark.runs, "status": "success"}
    due = instant_text(run.due_us)
    return {"from": start, "to": end, "run_id": run.run_id, "due": due, "status": run.status, "mended": run.resolved}
