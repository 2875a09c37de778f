"""Decides from the committed state whether a run for a past time is a backfill. Since protocol 8.

The leader decides with this rule, and the service forecasts with it. It reads no history, so pruning cannot change it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Protocol

from meshcron.domain.health import Health
from meshcron.domain.model import Execution, Job, Status
from meshcron.domain.run_variables import logical_us, whole_second_us
from meshcron.formats.pending import WaitingRun


class _Job(Protocol):
    @property
    def uid(self) -> int: ...
    @property
    def job(self) -> Job: ...
    @property
    def last_success_wall_us(self) -> int: ...
    @property
    def open_ids(self) -> Collection[str]: ...


class _Records(Protocol):
    @property
    def by_job(self) -> Mapping[int, Mapping[str, Health]]: ...


class _Catalog(Protocol):
    @property
    def open(self) -> Mapping[str, Execution]: ...
    @property
    def health(self) -> _Records: ...
    def named(self, name: str) -> _Job | None: ...
    def waiting_for(self, uid: int) -> Iterable[WaitingRun]: ...


def is_backfill_time(catalog: _Catalog, name: str, time_us: int, now_us: int, *, requested_us: int = -1) -> bool:
    """Whether a job or an ancestor has a run for a later time, and this is not the time of the job's newest problem.

    Times are logical. A problem without one has its scheduled time with jitter, which is the repeat's `requested_us`.
    """
    job = catalog.named(name)
    if job is None or not job.job.listed or max(_problem_times(catalog, job), default=0) in (time_us, requested_us):
        return False
    jobs, seen = [job], {name}
    for one in jobs:
        jobs += filter(None, map(catalog.named, set(one.job.parent_jobs) - seen))
        seen.update(one.job.parent_jobs)
    return any(other_us > time_us for one in jobs for other_us in _times(catalog, one, now_us))


def _problem_times(catalog: _Catalog, job: _Job) -> Iterator[int]:
    for record in catalog.health.by_job.get(job.uid, {}).values():
        yield from (one.as_of_wall_us or whole_second_us(one.due_wall_us) for one in record.problems)


def _times(catalog: _Catalog, job: _Job, now_us: int) -> Iterator[int]:
    """Yield the times of a job's latest runs. Of a success before protocol 8, only the end is known."""
    ended_us = max((one.latest_wall_us for one in catalog.health.by_job.get(job.uid, {}).values()), default=0)
    yield ended_us or whole_second_us(job.last_success_wall_us)
    yield from _problem_times(catalog, job)
    open_ = (catalog.open[id_] for id_ in job.open_ids)
    yield from (logical_us(one) for one in open_ if one.status is Status.RUNNING or one.scheduled_wall_us <= now_us)
    yield from (logical_us(one) for one in catalog.waiting_for(job.uid) if one.scheduled_wall_us <= now_us)
