"""Locks: runs of jobs that name the same lock never run together.

A run takes the lock of its job when it is launched. It keeps that lock until nothing of the run is open and no retry is
owed, whatever happens to its job meanwhile. A run has one lock at most, so no two runs can wait for each other.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

import msgspec
from msgspec import Struct

from meshcron.entries import Intent
from meshcron.model import Job
from meshcron.rows import LOCK, Drop, MetaRow, OwedRow, Row

if TYPE_CHECKING:
    from meshcron.core.catalog.state import JobState, State

AGENTS_NAMED_MAX = 3
"""How many agents of a holder are named. Of more, the number is told."""

WAITING_MAX = 100
"""How many runs of one job may wait for its lock."""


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

    def count_waiting(self, row: OwedRow, change: int) -> None:
        """A run begins (1) or ends (-1) to wait for the lock of its job."""
        if row.kind == "lock":
            self.waiting[row.uid] = self.waiting.get(row.uid, 0) + change
            if not self.waiting[row.uid]:
                del self.waiting[row.uid]

    def lets_in(self, job: Job, intent: Intent) -> bool:
        """Whether a run may start: its job names no lock, the lock is free, or the run holds one already."""
        return not intent.targets or is_free(self, job, intent.run_id)

    def take(self, job: JobState, run_id: str) -> list[Row]:
        """A run starts, and takes the lock of its job."""
        if not job.job.lock or run_id in self.runs:
            return []
        holder = Holder(job.job.lock, job.uid, run_id)
        self._hold(holder)
        return [MetaRow(f"{LOCK}{holder.lock}", _encoder.encode(holder).decode())]

    def _hold(self, holder: Holder) -> None:
        self.holders[holder.lock] = holder
        self.runs[holder.run_id] = holder.lock

    def release(self, state: State, run_ids: Iterable[str]) -> list[Row]:
        """Free the locks of those of these runs that are over."""
        over = [
            run_id
            for run_id in sorted(self.runs.keys() & set(run_ids))
            if not state.run_open.get(run_id) and not state.retrying_runs.get(run_id)
        ]
        free = tuple(self.runs.pop(run_id) for run_id in over)
        for lock in free:
            del self.holders[lock]
        return [Drop("meta", tuple(f"{LOCK}{lock}" for lock in free))] if free else []


def is_free(locks: Locks, job: Job, run_id: str = "") -> bool:
    """Whether no other run holds the lock of a job. `run_id`: of the run that asks, "" where it is a new one."""
    return not job.lock or job.lock not in locks.holders or run_id in locks.runs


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


def holder_text(state: State, lock: str) -> str:
    """The holder of a lock in words, `backup-db on db1`; "" where the lock is free."""
    holder = state.locks.holders.get(lock)
    if holder is None:
        return ""
    node_ids = {state.open[id_].node_id for id_ in state.run_open.get(holder.run_id, ())}
    if not node_ids:  # it waits for its next attempt
        node_ids = {row.node_id for row in state.owed_to(holder.uid) if row.run_id == holder.run_id}
    names = sorted(member.name for member in state.members.values() if member.node_id in node_ids)
    where = ", ".join(names) if len(names) <= AGENTS_NAMED_MAX else f"{len(names)} agents"
    name = state.job_name(holder.uid) or "a deleted job"
    return f"{name} on {where}" if where else name


def lock_waits(state: State, uid: int) -> dict[str, str]:
    """The runs of a job that wait for its lock, first due first, and who holds it."""
    job = state.jobs.get(uid)
    if job is None or job.job.lock not in state.locks.holders:
        return {}
    owed = [row for row in state.owed_to(uid) if row.kind not in ("join", "late", "away")]
    rows = [row for row in owed if row.run_id not in state.locks.runs]
    why = f"lock {job.job.lock} is held by {holder_text(state, job.job.lock)}"
    return {row.run_id: why for row in sorted(rows, key=lambda row: (row.scheduled_wall_us, row.run_id))}
