"""Counts successful, failed and skipped executions in equal time intervals."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterator, Mapping

from msgspec import Struct

from meshcron.containment import attempt
from meshcron.domain.constants import HOUR_US
from meshcron.domain.model import Status
from meshcron.domain.results import FAILURES
from meshcron.pacing import paced
from meshcron.service.last_run import LastRuns
from meshcron.service.service import Service
from meshcron.service.timeline import Window

SPAN_US = HOUR_US
"""The longest time span that one database query counts."""

PAGE_ROWS = 1000
"""How many unsuccessful executions one database query reads. All jobs may have failed at once."""

UNSUCCESSFUL = tuple(status for status in Status if status.final and status is not Status.SUCCESS)


class Count(Struct, frozen=True, kw_only=True):
    """The outcomes of the executions that were due in one interval. Killed and unfinished ones are not counted."""

    from_us: int
    success: int
    failed: int
    """Failed runs of jobs that have not recovered."""
    resolved: int
    """Failed runs of jobs that have recovered."""
    skipped: int
    errors: Mapping[str, str] = {}
    """The cause for each job whose recovery is unknown after an error, by name. Its failures are in `failed`."""


class Counting:
    """Counts the executions that were due in a time window, in intervals of `step_us`."""

    def __init__(self, service: Service, last_runs: LastRuns, window: Window, step_us: int) -> None:
        self._service = service
        self._last_runs = last_runs
        self._window = window
        self._step_us = step_us
        self._errors: dict[str, str] = {}
        self._uncertain: dict[int, dict[str, str]] = {}
        """The `errors` of each interval, by its start."""
        self._resolved_us: dict[int, int | None] = {}
        """Cache: job uid -> the time before which its failures are resolved; None = unknown."""

    async def count(self) -> list[Count]:
        """Counts each interval. Intervals begin at multiples of `step_us`, so the first may begin before the window."""
        step_us = self._step_us
        unfinished = Counter(tick_us // step_us * step_us for tick_us in self._service.open_ticks())
        starts = range(self._window.from_us // step_us * step_us, self._window.to_us, step_us)
        totals = {from_us: Counter[str]() for from_us in starts}
        async for from_us, counted in paced((start, part) for start in starts for part in self._read(start)):
            totals[from_us].update(counted)
        counts = []
        for from_us, sums in totals.items():
            failed, resolved, skipped = sums["failed"], sums["resolved"], sums["skipped"]
            good = sums["due"] - failed - resolved - skipped - sums["killed"] - unfinished[from_us]
            errors = self._uncertain.get(from_us, {})
            counts.append(
                Count(
                    from_us=from_us,
                    success=max(0, good),
                    failed=failed,
                    resolved=resolved,
                    skipped=skipped,
                    errors=errors,
                )
            )
        return counts

    def _read(self, from_us: int) -> Iterator[Mapping[str, int]]:
        """Yields the partial counts of one interval, one database query at a time.

        An index gives the total. Only unsuccessful executions are read row by row.
        """
        end_us = min(from_us + self._step_us, self._window.to_us)
        for since_us in range(from_us, end_us, SPAN_US):
            until_us = min(since_us + SPAN_US, end_us)
            due = self._service.tables.count_due(since_us, until_us)
            yield {"due": due}
            for status in UNSUCCESSFUL if due else ():
                for offset in itertools.count(0, PAGE_ROWS):
                    ended = self._service.tables.failed_executions(status, since_us, until_us, offset, PAGE_ROWS)
                    if ended:
                        yield Counter(self._word(from_us, status, uid, finished_us) for uid, finished_us in ended)
                    if len(ended) < PAGE_ROWS:
                        break

    def _word(self, from_us: int, status: Status, uid: int, finished_us: int) -> str:
        if status not in FAILURES:
            return str(status)
        if uid not in self._resolved_us:
            name = self._service.job_name(uid)
            self._resolved_us[uid] = attempt(self._errors, name, self._recovery_us, name)
        if (resolved_us := self._resolved_us[uid]) is None:
            name = self._service.job_name(uid)
            self._uncertain.setdefault(from_us, {})[name] = self._errors.get(name, "")
            return "failed"
        return "resolved" if resolved_us > finished_us > 0 else "failed"

    def _recovery_us(self, name: str) -> int:
        """The time before which the failures of a job are resolved; 0 = none is."""
        attrs = self._service.catalog.named(name)
        return self._last_runs.resolved_us(attrs) if attrs and not self._last_runs.failing_machines(attrs) else 0
