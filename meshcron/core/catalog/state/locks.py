"""Locks: runs of jobs that name the same lock never run together.

A run takes the lock of its job when it is launched. It keeps that lock until nothing of the run is open and no retry is
owed, whatever happens to its job meanwhile. A run has one lock at most, so no two runs can wait for each other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec
from msgspec import Struct

from meshcron.domain.model import Job
from meshcron.formats.entries import Intent
from meshcron.formats.rows import LOCK, Drop, MetaRow, PendingRow, Row


class Holder(Struct, frozen=True, array_like=True):
    """The run that holds a lock."""

    lock: str
    uid: int
    run_id: str


_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder(Holder)


class Locks(Struct):
    """The locks of the cluster: who holds them, and which jobs name them."""

    holders: dict[str, Holder] = {}
    """By the name of the lock."""
    runs: dict[str, str] = {}
    """The lock that a run holds."""
    jobs: dict[str, set[int]] = {}
    """The uids of the jobs that name a lock."""
    waiting: dict[int, int] = {}
    """How many runs of each job wait for its lock, by uid."""

    def load(self, meta: dict[str, str]) -> None:
        """Take the holders from the rows of `meta`."""
        for key, text in meta.items():
            if key.startswith(LOCK):
                self._hold(_decoder.decode(text))

    def add_job(self, uid: int, job: Job) -> None:
        """A job becomes visible."""
        if job.lock:
            self.jobs.setdefault(job.lock, set()).add(uid)

    def remove_job(self, uid: int, job: Job) -> None:
        """A job is deleted, or makes room for its next definition."""
        if job.lock:
            self.jobs[job.lock].discard(uid)
            if not self.jobs[job.lock]:
                del self.jobs[job.lock]

    def count_waiting(self, row: PendingRow, change: int) -> None:
        """A run begins (1) or ends (-1) to wait for the lock of its job."""
        if row.kind == "lock":
            self.waiting[row.uid] = self.waiting.get(row.uid, 0) + change
            if not self.waiting[row.uid]:
                del self.waiting[row.uid]

    def lets_in(self, job: Job, intent: Intent) -> bool:
        """Whether a run may start: its job names no lock, the lock is free, or the run holds one already."""
        return not intent.targets or is_free(self, job, intent.run_id)

    def take(self, uid: int, job: Job, run_id: str) -> list[Row]:
        """A run starts, and takes the lock of its job."""
        if not job.lock or run_id in self.runs:
            return []
        holder = Holder(job.lock, uid, run_id)
        self._hold(holder)
        return [MetaRow(f"{LOCK}{holder.lock}", _encoder.encode(holder).decode())]

    def _hold(self, holder: Holder) -> None:
        self.holders[holder.lock] = holder
        self.runs[holder.run_id] = holder.lock

    def release(self, run_ids: Iterable[str], goes_on: Callable[[str], object]) -> list[Row]:
        """Free the locks of those of these runs that are over."""
        over = [run_id for run_id in sorted(self.runs.keys() & set(run_ids)) if not goes_on(run_id)]
        free = tuple(self.runs.pop(run_id) for run_id in over)
        for lock in free:
            del self.holders[lock]
        return [Drop("meta", tuple(f"{LOCK}{lock}" for lock in free))] if free else []


def is_free(locks: Locks, job: Job, run_id: str = "") -> bool:
    """Whether no other run holds the lock of a job. `run_id`: of the run that asks, "" where it is a new one."""
    return not job.lock or job.lock not in locks.holders or run_id in locks.runs
