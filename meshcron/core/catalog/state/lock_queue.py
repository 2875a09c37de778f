"""Decides whether a run must wait for the lock of its job, and how many runs may wait."""

from __future__ import annotations

from meshcron.core.catalog.state.state import JobState, State
from meshcron.domain.model import Job

WAITING_MAX = 100
"""How many runs of one job may wait for its lock."""


def waiting_runs(state: State, uid: int) -> int:
    """How many runs of a job wait for its lock, or for the end of its open run."""
    return sum(state.owed[key].kind in ("lock", "queued", "replace") for key in state.owed_of.get(uid, ()))


def may_queue(state: State, job: JobState, kind: str) -> bool:
    """Whether one more run of a job may wait. Where runs of the job may not overlap, one waits at most."""
    if kind != "lock":
        return not state.has_owed(kind, job.uid)
    return waiting_runs(state, job.uid) < (WAITING_MAX if job.job.concurrency == "allow" else 1)


def is_wanted(state: State, job: Job) -> bool:
    """Whether a new run of a job would have to wait for its lock: a run holds it, or others wait for it already."""
    if not job.lock:
        return False
    locks = state.locks
    return job.lock in locks.holders or not locks.jobs.get(job.lock, set()).isdisjoint(locks.waiting)
