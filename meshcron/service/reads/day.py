"""Selects the jobs of a timeline, and finds their past runs and upcoming ticks."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from meshcron.service.job_cache import QUARTER_US, JobCache
from meshcron.service.recent_runs import runs_since
from meshcron.service.sources import JobAttributes
from meshcron.service.timeline import RunSummary, Window, usual_us, within


class JobDay(Struct, frozen=True):
    """The runs and upcoming ticks of a job in a time window."""

    runs: Sequence[RunSummary]
    """Newest first. Older runs have no `parts`."""
    ticks: Sequence[int]
    usual_us: int
    kept_from_us: int = 0
    """The due time from which the history has all runs; 0 if no run of the window was pruned."""


def jobs_of_day(job_cache: JobCache, window: Window) -> tuple[list[JobAttributes], list[JobAttributes]]:
    """The jobs to show for a window, in two lists: jobs that need attention or run now, and the others.

    The others are sorted by their last end, newest first. Jobs that ended in the same quarter hour are sorted by name,
    so that the rows of an open page stay in place.
    """
    needing_attention = [attrs for attrs, _ in job_cache.needing_attention()]
    names = {attrs.job.name for attrs in needing_attention}
    first, others = [*needing_attention], list[JobAttributes]()
    for attrs in job_cache.jobs():
        if (attrs.open_ids or _is_of_day(attrs, window)) and attrs.job.name not in names:
            (first if attrs.open_ids else others).append(attrs)
    return first, sorted(others, key=lambda attrs: last_end_us(attrs) // QUARTER_US, reverse=True)


async def day_of(job_cache: JobCache, attrs: JobAttributes, window: Window, now_us: int) -> JobDay:
    """The runs and upcoming ticks of one job in a window."""
    runs = await runs_since(job_cache, attrs, window.from_us, now_us)
    oldest_us = next((run.due_us for run in reversed(runs) if not run.is_isolated), 0)
    return JobDay(
        runs=within(runs, window, now_us),
        ticks=job_cache.coming(attrs, now_us, window.to_us),
        usual_us=usual_us(runs),
        kept_from_us=oldest_us if window.from_us < oldest_us < window.to_us and job_cache.lacks_some(attrs) else 0,
    )


def last_end_us(attrs: JobAttributes) -> int:
    """When the last execution of a job ended; 0 = never."""
    return max(attrs.last_success_wall_us, attrs.last_error_wall_us)


def _is_of_day(attrs: JobAttributes, window: Window) -> bool:
    """Whether a job has anything to show in these hours."""
    if attrs.last_success_wall_us > window.from_us or attrs.last_error_wall_us > window.from_us:
        return True
    return 0 < (attrs.next_wall_us or 0) < window.to_us and not attrs.job.disabled
