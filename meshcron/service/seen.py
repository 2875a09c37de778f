"""Records that a user has acknowledged the last failure or missed run of a job, which then needs no attention.

The record is a mark in the job's metadata (job_metadata.py). Responses show it as `seen` and `missed.acknowledged`.
"""

from __future__ import annotations

from typing import Protocol

import msgspec
from msgspec.structs import replace

from meshcron.domain.health import Overdue, Problem
from meshcron.domain.model import Job
from meshcron.service.job_metadata import SEEN

NO_FAILURE = -1
"""The `failed_us` of a mark that covers only a missed run. Zero would match a job that has never failed."""


class Acknowledgment(msgspec.Struct, frozen=True, omit_defaults=True):
    """Who acknowledged which failure and which missed run."""

    run_id: str
    by: str
    at_us: int
    failed_us: int
    """The time of the acknowledged failure. A different time means a new failure."""
    succeeded_us: int = 0
    """The job's last success at that time. It is after `failed_us` if the run failed on only some machines."""
    missed_us: int = 0
    """The scheduled time of the acknowledged missed run; 0 = none."""
    index: int = 0
    """The last log entry whose problems are acknowledged. The other fields cover problems from before protocol 6."""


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
        found = mark_of(attrs.job)
        return found is not None and problem.index <= found.index
    return (seen_of(attrs) if problem.kind == "failure" else seen_missed(attrs.job, problem.due_wall_us)) is not None


def mark_of(job: Job) -> Acknowledgment | None:
    """The last acknowledgment of a job, whether or not it covers a current problem."""
    text = (job.metadata or {}).get(SEEN)
    try:
        return None if text is None else msgspec.json.decode(text, type=Acknowledgment)
    except msgspec.MsgspecError:  # a user wrote this key through an older agent
        return None


def with_seen(job: Job, seen: Acknowledgment) -> Job:
    """The job with this mark."""
    return replace(job, metadata=(job.metadata or {}) | {SEEN: msgspec.json.encode(seen).decode()})
