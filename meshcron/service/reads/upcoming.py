"""Finds the next ticks of all jobs."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from operator import attrgetter
from typing import NamedTuple

from meshcron.domain.model import Job
from meshcron.pacing import paced
from meshcron.service.job_cache import JobCache


class Tick(NamedTuple):
    """A time at which a job is due."""

    at_us: int
    name: str


async def next_ticks(
    job_cache: JobCache,
    now_us: int,
    until_us: int,
    most: int,
    *,
    same_job_max: int | None = None,
    wanted: Callable[[Job], bool] = lambda _: True,
) -> list[Tick]:
    """The next ticks of all wanted jobs until `until_us`, in order. Computes only the jobs that are due first."""
    due = [attrs for attrs in job_cache.jobs() if now_us < (attrs.next_wall_us or 0) < until_us]
    due.sort(key=attrgetter("next_wall_us"))
    found: list[Tick] = []
    async for attrs in paced(due):
        if len(found) >= most and (attrs.next_wall_us or 0) >= found[-1].at_us:
            break
        if not attrs.job.disabled and wanted(attrs.job):
            ticks = islice(job_cache.coming(attrs, now_us, until_us), same_job_max or most)
            found = sorted([*found, *(Tick(at_us, attrs.job.name) for at_us in ticks)])[:most]
    return found
