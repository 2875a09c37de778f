"""Serves `GET /v1/day`: the past runs and upcoming ticks of each job in a time window."""

from __future__ import annotations

from itertools import islice
from typing import ClassVar

from meshcron.api.base.handler import Handler
from meshcron.api.schema.bodies import JsonObject
from meshcron.api.schema.query import Query
from meshcron.domain.model import DAY_US
from meshcron.errors import InvalidRequest
from meshcron.pacing import paced
from meshcron.service.reads.day import JobDay, day_of, jobs_of_day
from meshcron.service.timeline import Mark, Window, hours_around, marks
from meshcron.text.times import instant_text

DAYS_MAX = 7

JOBS_DEFAULT = 60
JOBS_MAX = 500
"""Jobs in one answer. The runs of each are read from the disk: about 1 ms."""

TICKS_MAX = 100
"""The most upcoming ticks that are shown for one job."""


class DayHandler(Handler):
    """`GET /v1/day?from=&to=`: what the picture on the Overview shows."""

    NEEDS: ClassVar = {"GET": "viewer"}

    async def get(self) -> None:
        """A row for each job, the most important ones first."""
        job_cache, now_us = self.context.job_cache, self.context.wall_clock_us()
        window, page = _asked(self.query, now_us), self.query.page(())
        await job_cache.load_results()
        first, others = jobs_of_day(job_cache, window)
        length = min(JOBS_DEFAULT if page.length is None else page.length, JOBS_MAX)
        chosen = [*first, *others][page.start : page.start + length]
        rows = [
            _row(facts.job.name, await day_of(job_cache, facts, window, now_us), now_us)
            async for facts in paced(chosen)
        ]
        await self.show_list(([row] for row in rows), len(first) + len(others))


def _asked(query: Query, now_us: int) -> Window:
    """The requested window; by default the window that the web page shows. Raises InvalidRequest."""
    from_us, to_us = query.instant("from") or 0, query.instant("to") or 0
    if not from_us and not to_us:
        return hours_around(now_us)
    from_us = from_us or max(0, to_us - DAY_US)
    to_us = to_us or from_us + DAY_US
    if from_us >= to_us:
        raise InvalidRequest("to", "is not after from", f"a time after {instant_text(from_us)}")
    if to_us - from_us > DAYS_MAX * DAY_US:
        last = instant_text(from_us + DAYS_MAX * DAY_US)
        raise InvalidRequest("to", f"is more than {DAYS_MAX} days after from", f"{last} or earlier")
    return Window(from_us, to_us)


def _row(name: str, day: JobDay, now_us: int) -> JsonObject:
    kept: JsonObject = {"kept_from": instant_text(day.kept_from_us)} if day.kept_from_us else {}
    return kept | {
        "job": name,
        "marks": [_mark(mark) for mark in marks(day.runs, now_us)],
        "next": [instant_text(tick) for tick in islice(day.ticks, TICKS_MAX)],
    }


def _mark(mark: Mark) -> JsonObject:
    """A mark as JSON. Successful runs that are close together share a mark; every other run has its own."""
    lasted: JsonObject = {"from": instant_text(mark.from_us), "to": instant_text(mark.to_us)}
    if mark.run is None:
        return lasted | {"runs": mark.runs, "status": "success"}
    run = mark.run
    return lasted | {
        "run_id": run.run_id,
        "due": instant_text(run.due_us),
        "status": run.status,
        "mended": run.mended,
    }
