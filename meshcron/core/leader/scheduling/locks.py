"""Decides which of the owed runs that want the same lock gets it: the one that was due first.

The catalog has the last word (catalog/state/locks.py). What stands here is only for the order, and each leader finds it
anew.
"""

from __future__ import annotations

from collections.abc import Container

from meshcron.core.catalog.state.state import JobState, State, holder_text
from meshcron.formats.rows import PendingRow


class LockQueue:
    """The owed runs of one term that wait for a lock."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._waiting: dict[str, set[str]] = {}
        """The keys of the runs that wait for each lock."""
        self._promised: dict[str, int] = {}
        """The locks that a run will take with an entry on its way, and the job of that run."""
        self._alarms: dict[str, tuple[str, int]] = {}
        """The lock of each run that waits, and when somebody looks because it will be too late to start the run."""

    def lead(self) -> None:
        """Begin a term."""
        self._waiting.clear()
        self._promised.clear()
        self._alarms.clear()

    def freed(self, undecided: Container[int]) -> list[str]:
        """The keys of the runs whose lock is free again. `undecided`: the jobs that an entry on its way is about."""
        if not self._promised and not self._waiting:
            return []
        self._promised = {lock: uid for lock, uid in self._promised.items() if uid in undecided}
        free = [lock for lock in self._waiting if self._is_free(lock)]
        return [key for lock in free for key in self._waiting.pop(lock)]

    def _is_free(self, lock: str) -> bool:
        return lock not in self._state.locks.holders and lock not in self._promised

    def promise(self, job: JobState, row: PendingRow) -> bool:
        """Whether a run can start now as far as its lock is concerned. If so, the lock is promised to it."""
        lock = job.job.lock
        if not lock or row.run_id in self._state.locks.runs:
            return True
        if not self._is_free(lock):
            return False
        self._promised[lock] = job.uid
        return True

    def wait(self, lock: str, key: str, late_us: int) -> bool:
        """Remember a run until its lock is free. Returns whether nobody would look at the run at
        `late_us` yet."""
        self._waiting.setdefault(lock, set()).add(key)
        known, self._alarms[key] = self._alarms.get(key), (lock, late_us)
        return known is None or known[1] != late_us

    def forget(self, key: str) -> None:
        """A run does not wait any more."""
        lock, _ = self._alarms.pop(key, ("", 0))
        if lock in self._waiting:
            self._waiting[lock].discard(key)

    def too_late(self, job: JobState) -> str:
        """Why a run is skipped that has waited for its lock for too long."""
        if holder := holder_text(self._state, job.job.lock):
            return f"lock {job.job.lock} was held by {holder}"
        return f"it waited for lock {job.job.lock} until it was too late to start"
