"""Grants a free lock to the waiting run that was due first.

This module only orders the waiting runs; catalog/state/locks.py enforces the locks. The queue is kept in memory, and
each new leader rebuilds it.
"""

from __future__ import annotations

from collections.abc import Container

from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.catalog.state.wait_texts import holder_text
from meshcron.formats.pending import WaitingRun


class LockQueue:
    """The leader's in-memory queue of the runs that wait for locks."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._waiting: dict[str, set[str]] = {}
        """The keys of the runs that wait for each lock, by lock name."""
        self._promised: dict[str, tuple[int, str]] = {}
        """The locks reserved for a run whose entry is not applied yet, with the run's job uid and id."""
        self._wanted: dict[str, str] = {}
        """The lock for which each run waits, by key."""
        self._kept: dict[str, str] = {}
        """The ids of the runs that keep their reservation until they are looked at again, by key."""

    def take_freed(self, undecided: Container[int]) -> list[str]:
        """Remove the runs whose lock has become free from the queue, and return their keys.

        `undecided` holds the uids of the jobs with a log entry that is proposed but not applied yet. Locks reserved for
        those jobs stay reserved.
        """
        if not self._promised and not self._waiting:
            return []
        kept = set(self._kept.values())
        self._promised = {lock: run for lock, run in self._promised.items() if run[0] in undecided or run[1] in kept}
        free = [lock for lock in self._waiting if self._is_free(lock)]
        return [key for lock in free for key in self._waiting.pop(lock)]

    def _is_free(self, lock: str) -> bool:
        return lock not in self._state.locks.holders and lock not in self._promised

    def promise(self, job: JobState, run: WaitingRun) -> bool:
        """Try to reserve the job's lock for a waiting run. Returns True if the run may start, or needs no lock."""
        lock = job.job.lock
        if not lock or run.run_id in self._state.locks.runs or self._promised.get(lock) == (job.uid, run.run_id):
            return True
        if not self._is_free(lock):
            return False
        self._promised[lock] = job.uid, run.run_id
        return True

    def keep(self, run: WaitingRun) -> None:
        """Keep the reservation of a run that is about to start, so that no later run overtakes it."""
        self._kept[run.key] = run.run_id

    def wait(self, lock: str, key: str) -> None:
        """Queue a run for a lock."""
        self.forget(key)
        self._waiting.setdefault(lock, set()).add(key)
        self._wanted[key] = lock

    def forget(self, key: str) -> None:
        """Remove a run from the queue."""
        self._kept.pop(key, None)
        if (lock := self._wanted.pop(key, "")) in self._waiting:
            self._waiting[lock].discard(key)

    def too_late(self, job: JobState) -> str:
        """Return the skip reason for a run that reached its start deadline while waiting for its lock."""
        if holder := holder_text(self._state, job.job.lock):
            return f"lock {job.job.lock} was held by {holder}"
        return f"it waited for lock {job.job.lock} until it was too late to start"
