"""The timeline on the Overview: selects its range and its jobs, and draws a row for each job."""

from __future__ import annotations

from bisect import insort
from collections.abc import Collection, Mapping, Sequence
from math import inf
from statistics import median_low
from types import MappingProxyType
from typing import NamedTuple

from meshcron.domain.constants import DAY_US, HOUR_US
from meshcron.domain.results import FAILURES
from meshcron.pacing import paced
from meshcron.service.health.status import JobStatus
from meshcron.service.job_cache import JobCache
from meshcron.service.reads.day import day_of, last_end_us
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

OK_RANK = RANKS["ok"]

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
    """The timeline at one moment. `statuses` has each job's status by its uid; `stalled` has the stalled runs."""

    def __init__(
        self, job_cache: JobCache, times: Times, statuses: Mapping[int, JobStatus], stalled: Collection[str]
    ) -> None:
        self._service, self._job_cache, self._times = job_cache.service, job_cache, times
        self._statuses, self._stalled = statuses, stalled

    async def render(
        self, jobs: Sequence[JobAttributes], asked: str, recovered: Collection[str], *, expanded: bool
    ) -> Markup:
        """`asked`: a key of RANGES, or "" for the range that fits the data. `recovered` has names of jobs."""
        now_us = self._times.now_us
        distances: list[float] = []
        async for some in in_slices(jobs):
            distances += self._distances_us(some)
        shown = asked or self._fitting_range(distances)
        past_us = RANGES[shown].past_us
        window = Window(now_us - past_us, now_us + past_us // PAST_TO_FUTURE)
        chosen = await self._choose(jobs, distances, past_us, recovered, EXPANDED_ROWS if expanded else ROWS)
        return part(
            "timeline.html",
            self._times,
            rows=[await self._row(one, window) async for one in paced(chosen) if self._exists(one)],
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

    def _distances_us(self, jobs: Sequence[JobAttributes]) -> list[float]:
        """For each job, the shortest range that shows a past, current or upcoming run of it."""
        now_us, distances = self._times.now_us, list[float]()
        for one in jobs:
            behind_us = 0 if one.open_ids else now_us - last_end_us(one)
            ahead_us = ((one.next_wall_us or inf) - now_us) * PAST_TO_FUTURE
            distances.append(behind_us if behind_us < ahead_us else ahead_us)  # noqa: FURB136 - three times as fast
        return distances

    async def _choose(
        self,
        jobs: Sequence[JobAttributes],
        distances: Sequence[float],
        past_us: int,
        recovered: Collection[str],
        count: int,
    ) -> list[JobAttributes]:
        """The jobs to show, in three sections: those that need a look, others in the range, and the rest.

        If there are too many, recovered jobs are preferred, then jobs with fewer runs: a nightly backup is more
        informative than a job that runs every minute.
        """
        preferred = {self._service.catalog.uids.get(name) for name in recovered}
        ranked: list[tuple[int, bool, int, int]] = []
        statuses, places = self._statuses, enumerate(distances)
        async for some in in_slices(jobs):
            for one, (at, distance) in zip(some, places, strict=False):
                rank = RANKS[statuses[one.uid].status]
                section = rank if rank < OK_RANK else OK_RANK + (distance > past_us)
                runs = one.success_count + one.error_count
                key = section, one.uid not in preferred, runs.bit_length() or NO_RUNS, at
                if at < count or key < ranked[-1]:
                    insort(ranked, key)
                    del ranked[count:]
        return [jobs[at] for _, at in sorted((section, at) for section, _, _, at in ranked)]

    def _fitting_range(self, distances: Collection[float]) -> str:
        """The shortest range that shows at least half of the week's jobs. Below 24 hours it must hold all history."""
        now_us, week_us = self._times.now_us, RANGES["7d"].past_us
        needed_us = median_low([one for one in distances if one <= week_us] or [0])

        def fits(past_us: int) -> bool:
            older = {"until_wall_us": now_us - past_us}
            return needed_us <= past_us and (past_us >= DAY_US or not self._service.history(filters=older, limit=1))

        return next(key for key, one in RANGES.items() if fits(one.past_us))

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
