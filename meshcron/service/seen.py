"""Records that a user has acknowledged the last failure or missed run of a job, which then needs no attention.

The record is a mark (domain/acknowledgment.py). Responses show it as `seen` and `missed.acknowledged`.
"""

from __future__ import annotations

from typing import Protocol

import msgspec
from msgspec.structs import replace

from meshcron.domain.acknowledgment import SEEN, Acknowledgment, is_acknowledged, mark_of
from meshcron.domain.health import Overdue, Problem
from meshcron.domain.model import Job

NO_FAILURE = -1
"""The `failed_us` of a mark that covers only a missed run. Zero would match a job that has never failed."""


class FailedJob(Protocol):
    """The attributes of a job that `seen_of` needs."""

    @property
    def job(self) -> Job: ...
    @property
    def last_success_wall_us(self) -> int: ...
    @property
    def last_error_wall_us(self) -> int: ...


def seen_of(attrs: FailedJob) -> Acknowledgment | None:
    """The mark for the last failure of a job; None if there is no mark, or the job has succeeded since."""
    found = mark_of(attrs.job)
    if found is None:
        return None
    has_succeeded = attrs.last_success_wall_us > max(found.failed_us, found.succeeded_us)
    return found if found.failed_us == attrs.last_error_wall_us and not has_succeeded else None


def seen_missed(job: Job, due_us: int) -> Acknowledgment | None:
    """The mark for the missed run with this scheduled time, or None."""
    found = mark_of(job)
    return found if found and found.missed_us == due_us else None


def covers(attrs: FailedJob, problem: Problem | Overdue) -> bool:
    """Whether a user has acknowledged a problem of a job. A later problem needs its own acknowledgment."""
    if problem.index or isinstance(problem, Overdue):
        return is_acknowledged(attrs.job, problem.index)
    return (seen_of(attrs) if problem.kind == "failure" else seen_missed(attrs.job, problem.due_wall_us)) is not None


def with_seen(job: Job, seen: Acknowledgment) -> Job:
    """The job with this mark."""
    return replace(job, metadata=(job.metadata or {}) | {SEEN: msgspec.json.encode(seen).decode()})
