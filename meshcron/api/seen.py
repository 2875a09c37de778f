"""What somebody said of the last failure of a job: it can wait. The job needs nobody until it fails again.

This is a mark of the job (job_metadata.py). Answers show it as `seen`.
"""

from __future__ import annotations

from typing import Protocol

import msgspec
from msgspec.structs import replace

from meshcron.api.job_metadata import SEEN
from meshcron.model import Job


class Seen(msgspec.Struct, frozen=True):
    """Who has seen which failure."""

    run_id: str
    by: str
    at_us: int
    failed_us: int
    """When the job had failed last. Another time means another failure."""


class FailedJob(Protocol):
    """What is asked of a job."""

    @property
    def job(self) -> Job: ...
    @property
    def last_success_wall_us(self) -> int: ...
    @property
    def last_error_wall_us(self) -> int: ...


def seen_of(facts: FailedJob) -> Seen | None:
    """Who said that the last failure of a job can wait; None where nobody did, or the job ran well since."""
    text = (facts.job.metadata or {}).get(SEEN)
    if text is None or facts.last_success_wall_us > facts.last_error_wall_us:
        return None
    try:
        found = msgspec.json.decode(text, type=Seen)
    except msgspec.MsgspecError:  # somebody wrote it by way of an older agent
        return None
    return found if found.failed_us == facts.last_error_wall_us else None


def with_seen(job: Job, seen: Seen) -> Job:
    """The job with this mark."""
    return replace(job, metadata=(job.metadata or {}) | {SEEN: msgspec.json.encode(seen).decode()})
