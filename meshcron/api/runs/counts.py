"""Counts successful, failed and skipped executions in equal time intervals."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import ClassVar

from msgspec import Struct

from meshcron.api.base.handler import Handler
from meshcron.api.schema import fields
from meshcron.api.schema.query import Query
from meshcron.domain.model import DAY_US, HOUR_US, SECOND_US, Status
from meshcron.domain.results import FAILURES
from meshcron.errors import InvalidRequest
from meshcron.pacing import paced
from meshcron.service.last_run import LastRuns
from meshcron.service.service import Service
from meshcron.service.timeline import Window
from meshcron.text.durations import go_format
from meshcron.text.times import instant_text

STEP_DEFAULT = "30m"

ROWS_MAX = 1000
DAYS_MAX = 90


SPAN_US = HOUR_US
"""The longest time span that one database query counts."""

PAGE_ROWS = 1000
"""How many unsuccessful executions one database query reads. All jobs may have failed at once."""

AMISS = tuple(status for status in Status if status.final and status is not Status.SUCCESS)


class Count(Struct, frozen=True, kw_only=True):
    """The outcomes of the executions that were due in one interval. Killed and unfinished ones are not counted."""

    from_us: int
    success: int
    failed: int
    """Failed runs after which no run of the job went well."""
    mended: int
    """Failed runs after which a run of the job succeeded."""
    skipped: int


class Counting:
    """Counts the executions that were due in a time window, in intervals of `step_us`."""

    def __init__(self, service: Service, last_runs: LastRuns, window: Window, step_us: int) -> None:
        self._service = service
        self._last_runs = last_runs
        self._window = window
        self._step_us = step_us
        self._good_since: dict[int, int] = {}
        """Cache: job uid -> time of its last success."""

    async def count(self) -> list[Count]:
        """Counts each interval. Intervals begin at multiples of `step_us`, so the first may begin before the window."""
        step_us = self._step_us
        unfinished = Counter(tick_us // step_us * step_us for tick_us in self._service.open_ticks())
        starts = range(self._window.from_us // step_us * step_us, self._window.to_us, step_us)
        totals = {from_us: Counter[str]() for from_us in starts}
        async for from_us, counted in paced((start, one) for start in starts for one in self._read(start)):
            totals[from_us].update(counted)
        found = []
        for from_us, sums in totals.items():
            failed, mended, skipped = sums["failed"], sums["mended"], sums["skipped"]
            good = sums["due"] - failed - mended - skipped - sums["killed"] - unfinished[from_us]
            found.append(Count(from_us=from_us, success=max(0, good), failed=failed, mended=mended, skipped=skipped))
        return found

    def _read(self, from_us: int) -> Iterator[Mapping[str, int]]:
        """Yields the partial counts of one interval, one database query at a time.

        An index gives the total. Only unsuccessful executions are read row by row.
        """
        end_us = min(from_us + self._step_us, self._window.to_us)
        for since_us in range(from_us, end_us, SPAN_US):
            until_us = min(since_us + SPAN_US, end_us)
            due = self._service.count_due(since_us, until_us)
            yield {"due": due}
            for status in AMISS if due else ():
                for offset in itertools.count(0, PAGE_ROWS):
                    ended = self._service.failed_executions(status, since_us, until_us, offset, PAGE_ROWS)
                    if ended:
                        yield Counter(self._word(status, uid, finished_us) for uid, finished_us in ended)
                    if len(ended) < PAGE_ROWS:
                        break

    def _word(self, status: Status, uid: int, finished_us: int) -> str:
        if status not in FAILURES:
            return str(status)
        if uid not in self._good_since:
            facts = self._service.job_attributes(self._service.job_name(uid))
            self._good_since[uid] = self._last_runs.succeeded_us(facts) if facts else 0
        return "mended" if self._good_since[uid] > finished_us > 0 else "failed"


class CountsHandler(Handler):
    """`GET /v1/history/counts?step=&since=&until=`."""

    NEEDS: ClassVar = {"GET": "viewer"}

    async def get(self) -> None:
        """Answers with the counts, by default for the last day in half hours."""
        window, step_us = _asked(self.query, self.context.wall_clock_us())
        found = await Counting(self.context.service, self.context.job_cache.last_runs, window, step_us).count()
        await self.show_list(
            [
                {
                    "from": instant_text(one.from_us),
                    "success": one.success,
                    "failed": one.failed,
                    "mended": one.mended,
                    "skipped": one.skipped,
                }
            ]
            for one in found
        )


def _asked(query: Query, now_us: int) -> tuple[Window, int]:
    """The requested window and step. Raises InvalidRequest."""
    until_us = query.instant("until") or now_us
    since_us = query.instant("since") or max(0, until_us - DAY_US)
    step_us = fields.duration(query.text("step") or STEP_DEFAULT, "step")
    if since_us >= until_us:
        raise InvalidRequest("since", "is not before until", f"a time before {instant_text(until_us)}")
    if until_us - since_us > DAYS_MAX * DAY_US:
        first = instant_text(until_us - DAYS_MAX * DAY_US)
        raise InvalidRequest("since", f"is more than {DAYS_MAX} days before until", f"{first} or later")
    least_us = -(-(until_us - since_us) // (ROWS_MAX - 1) // SECOND_US) * SECOND_US
    if step_us < least_us:
        why = f"is too short: the answer would have more than {ROWS_MAX} rows"
        raise InvalidRequest("step", why, f"{go_format(least_us)} or longer, or a later since")
    return Window(since_us, until_us), step_us
