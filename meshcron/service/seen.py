"""Records that a user has acknowledged the last failure of a job. The job then needs no attention until it fails again.

The record is a mark in the job's metadata (job_metadata.py). Responses show it as `seen`.
"""

from __future__ import annotations

from typing import Protocol

import msgspec
from msgspec.structs import replace

from meshcron.domain.model import Job
from meshcron.service.job_metadata import SEEN


class Acknowledgment(msgspec.Struct, frozen=True):
    """Who acknowledged which failure."""

    run_id: str
    by: str
    at_us: int
    failed_us: int
    """The time of the acknowledged failure. A different time means a new failure."""
    succeeded_us: int = 0
    """The job's last success at that time. It is after `failed_us` if the run failed on only some machines."""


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
    text = (attrs.job.metadata or {}).get(SEEN)
    if text is None:
        return None
    try:
        found = msgspec.json.decode(text, type=Acknowledgment)
    except msgspec.MsgspecError:  # a user wrote this key through an older agent
        return None
    has_succeeded = attrs.last_success_wall_us > max(found.failed_us, found.succeeded_us)
    return found if found.failed_us == attrs.last_error_wall_us and not has_succeeded else None


def with_seen(job: Job, seen: Acknowledgment) -> Job:
    """The job with this mark."""
    return replace(job, metadata=(job.metadata or {}) | {SEEN: msgspec.json.encode(seen).decode()})
