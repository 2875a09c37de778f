"""Decides whether a run must wait for the lock of its job, and how many runs may wait."""

from __future__ import annotations

from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.domain.model import Job

WAITING_MAX = 100
"""The maximum number of runs of one job that may wait for its lock."""


def waiting_runs(state: State, uid: int, *, is_backfill: bool = False) -> int:
    """Count the runs of a job that wait for its lock or for its current run to finish."""
    return sum(run.is_queued and run.is_backfill == is_backfill for run in state.waiting_for(uid))


def may_queue(state: State, job: JobState, kind: str, *, is_backfill: bool = False) -> bool:
    """Whether another run of a job may be queued. If the job's runs must not overlap, at most one run waits.

    Backfills are counted separately, so that none takes the place of a live run.
    """
    if kind != "lock" and not is_backfill:
        return not state.has_queued(kind, job.uid)
    return waiting_runs(state, job.uid, is_backfill=is_backfill) < (
        WAITING_MAX if job.job.concurrency == "allow" else 1
    )


def is_contended(state: State, job: Job) -> bool:
    """Whether a job's lock is contended: a run holds it, or other runs are already waiting for it."""
    if not job.lock:
        return False
    locks = state.locks
    return job.lock in locks.holders or not locks.jobs.get(job.lock, set()).isdisjoint(locks.waiting)
