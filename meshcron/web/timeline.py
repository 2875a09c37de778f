"""The timeline on the Overview: selects its range and its jobs, and draws a row for each job."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from itertools import groupby
from types import MappingProxyType
from typing import NamedTuple

from meshcron.containment import attempt_async
from meshcron.domain.constants import DAY_US, HOUR_US
from meshcron.domain.results import FAILURES
from meshcron.pacing import paced
from meshcron.service.health.status import JobStatus
from meshcron.service.job_cache import JobCache
from meshcron.service.reads.day import day_of
from meshcron.service.sources import JobAttributes
from meshcron.service.timeline import Window
from meshcron.web.job_status import RANKS, in_slices
from meshcron.web.page import part
from meshcron.web.widgets import day
from meshcron.web.widgets.markup import Markup
from meshcron.web.widgets.text import Times


class Range(NamedTuple):
    """How far the timeline looks back."""

    label: str
    past_us: int


RANGES = MappingProxyType(
    {
        "1h": Range("1 hour", HOUR_US),
        "6h": Range("6 hours", 6 * HOUR_US),
        "24h": Range("24 hours", DAY_US),
        "7d": Range("7 days", 7 * DAY_US),
    }
)
"""The values of `/ui/?range=`, shortest first."""

PAST_TO_FUTURE = 4
"""The timeline looks this many times as far back as ahead, so the present is always at the same position."""

ROWS = 15
EXPANDED_ROWS = 60

NO_RUNS = 64
"""Ranks a job that has not run yet behind all that have."""

STEPS = 1440
"""A row is drawn again when time has moved by this fraction of the range, which is less than a pixel."""


class Row(NamedTuple):
    """The row of one job."""

    name: str
    status: JobStatus
    runs: int
    failed: int
    warned: int
    picture: Markup
    is_pruned: bool
    """Whether some runs of the range are no longer in the history."""


class Timeline:
    """The timeline at one moment. `statuses` has each job's status by its uid; `stalled` has the stalled runs.

    A row that cannot be drawn stays empty, and `errors` gets the cause.
    """

    def __init__(
        self,
        job_cache: JobCache,
        times: Times,
        statuses: Mapping[int, JobStatus],
        stalled: Collection[str],
        errors: dict[str, str],
    ) -> None:
        self._service, self._job_cache, self._times = job_cache.service, job_cache, times
        self._statuses, self._stalled, self._errors = statuses, stalled, errors

    async def render(
        self,
        jobs: Sequence[JobAttributes],
        urgent: Sequence[JobAttributes],
        asked: str,
        recovered: Collection[str],
        *,
        expanded: bool,
    ) -> Markup:
        """`asked`: a key of RANGES, or "" for the range that fits the data. `recovered` has names of jobs.

        The rows are in sections: the `urgent` jobs by status, others in the range, and the rest.
        """
        shown, in_range = (asked, await self._in_range(jobs, asked)) if asked else await self._fitting_range(jobs)
        window = self._window(shown)
        by_status = (list(alike) for _, alike in groupby(sorted(urgent, key=self._rank), self._rank))
        chosen = await self._choose([*by_status, in_range, jobs], recovered, EXPANDED_ROWS if expanded else ROWS)
        rows = [
            row
            async for attributes in paced(chosen)
            if self._exists(attributes)
            and (row := await attempt_async(self._errors, attributes.job.name, self._row(attributes, window)))
        ]
        return part(
            "timeline.html",
            self._times,
            rows=rows,
            job_count=len(jobs),
            ranges=RANGES,
            asked=asked,
            shown=shown,
            expanded=expanded,
            limits=(ROWS, EXPANDED_ROWS),
            has_stalled=bool(self._stalled),
            axis=day.axis(self._times, window),
            grid=day.grid(self._times, window),
        )

    def _exists(self, attributes: JobAttributes) -> bool:
        """A job may be deleted while the timeline yields to the event loop."""
        return self._service.catalog.named(attributes.job.name) is not None

    def _rank(self, attributes: JobAttributes) -> int:
        return RANKS[self._statuses[attributes.uid].status]

    def _window(self, range_key: str) -> Window:
        now_us, past_us = self._times.now_us, RANGES[range_key].past_us
        return Window(now_us - past_us, now_us + past_us // PAST_TO_FUTURE)

    async def _in_range(self, jobs: Sequence[JobAttributes], range_key: str) -> list[JobAttributes]:
        """The jobs that have a past, current or upcoming run in a range."""
        window = self._window(range_key)
        from_us, to_us = window.from_us, window.to_us
        return [
            attributes
            async for some in in_slices(jobs)
            for attributes in some
            if attributes.last_success_wall_us >= from_us
            or attributes.last_error_wall_us >= from_us
            or 0 < (attributes.next_wall_us or 0) <= to_us
            or attributes.open_ids
        ]

    async def _fitting_range(self, jobs: Sequence[JobAttributes]) -> tuple[str, list[JobAttributes]]:
        """The shortest range that shows at least half of the week's jobs, and the jobs that it shows.

        Below 24 hours it must hold all history.
        """
        fitting, *shorter = reversed(RANGES)
        in_range = in_week = await self._in_range(jobs, fitting)
        for key in shorter:
            older = {"until_wall_us": self._window(key).from_us}
            if RANGES[key].past_us < DAY_US and self._service.history(filters=older, limit=1):
                break
            fewer = await self._in_range(in_range, key)
            if 2 * len(fewer) < len(in_week):
                break
            fitting, in_range = key, fewer
        return fitting, in_range

    async def _choose(
        self, sections: Sequence[Sequence[JobAttributes]], recovered: Collection[str], count: int
    ) -> list[JobAttributes]:
        """Fills `count` rows from one section after the other. A job that is in several sections gets one row."""
        chosen: list[JobAttributes] = []
        for section in sections:
            if room := count - len(chosen):
                taken = {attributes.uid for attributes in chosen}
                others = [attributes for attributes in section if attributes.uid not in taken] if taken else section
                chosen += await self._most_informative(others, recovered, room)
        return chosen

    async def _most_informative(
        self, jobs: Sequence[JobAttributes], recovered: Collection[str], count: int
    ) -> list[JobAttributes]:
        """At most `count` of the jobs, in their order.

        Recovered jobs are preferred, then jobs with fewer runs: a nightly backup is more informative than a job that
        runs every minute.
        """
        preferred = {self._service.catalog.uids.get(name) for name in recovered}
        ranks = [
            ((attributes.success_count + attributes.error_count).bit_length() or NO_RUNS)
            + (0 if attributes.uid in preferred else NO_RUNS)
            async for some in in_slices(jobs)
            for attributes in some
        ]
        best = sorted(range(len(jobs)), key=ranks.__getitem__)[:count]
        return [jobs[at] for at in sorted(best)]

    async def _row(self, attributes: JobAttributes, window: Window) -> Row:
        name, times, cache = attributes.job.name, self._times, self._job_cache.pictures
        found = await day_of(self._job_cache, attributes, window, times.now_us)
        own = {run.run_id for run in found.runs if run.run_id in self._stalled}
        length_us = window.to_us - window.from_us
        status = self._statuses[attributes.uid]
        version = length_us, times.now_us * STEPS // length_us, found, own, status.unreported_wall_us
        picture = cache.get(name, version) or cache.put(
            name,
            version,
            day.row(
                found.runs,
                found.ticks,
                found.usual_us,
                times,
                kept_from_us=found.kept_from_us,
                window=window,
                stalled=own,
                unreported_us=status.unreported_wall_us,
            ),
        )
        failed = sum(run.status in FAILURES for run in found.runs)
        warned = sum(run.warning_code is not None for run in found.runs)
        return Row(name, status, len(found.runs), failed, warned, Markup(picture), found.kept_from_us > 0)
