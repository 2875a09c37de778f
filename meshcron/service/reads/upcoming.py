"""Finds the next ticks of all jobs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice
from operator import attrgetter
from typing import NamedTuple

from meshcron.containment import attempt
from meshcron.domain.model import Job
from meshcron.pacing import paced
from meshcron.service.job_cache import JobCache
from meshcron.service.sources import JobAttributes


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
    errors: dict[str, str],
) -> list[Tick]:
    """The next ticks of all wanted jobs until `until_us`, in order. Computes only the jobs that are due first.

    A job whose ticks cannot be computed has only the one that the leader has stored, and `errors` gets the cause.
    """

    def coming(attrs: JobAttributes) -> Sequence[int]:
        return job_cache.coming(attrs, now_us, until_us) if wanted(attrs.job) else []

    due = [attrs for attrs in job_cache.jobs() if now_us < (attrs.next_wall_us or 0) < until_us]
    due.sort(key=attrgetter("next_wall_us"))
    earliest: list[Tick] = []
    async for attrs in paced(due):
        if len(earliest) >= most and (attrs.next_wall_us or 0) >= earliest[-1].at_us:
            break
        if attrs.job.disabled:
            continue
        ticks = attempt(errors, attrs.job.name, coming, attrs)
        if ticks is None:
            ticks = [attrs.next_wall_us] if attrs.next_wall_us else []
        if own := [Tick(at_us, attrs.job.name) for at_us in islice(ticks, same_job_max or most)]:
            earliest = sorted(earliest + own)[:most]
    return earliest
