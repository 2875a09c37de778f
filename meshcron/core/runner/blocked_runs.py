"""Sets aside the due executions that may not use a kept slot (slots.py), so that no event has to scan them."""

from __future__ import annotations

import heapq
from collections import OrderedDict

from meshcron.core.runner.slots import Slots


class BlockedRuns:
    """The executions that were blocked when their turn came, in that order. They stay until they start or expire."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self._next_position = 0
        self._uids: OrderedDict[str, int] = OrderedDict()
        """The job of each execution."""
        self._by_job: dict[int, OrderedDict[str, int]] = {}
        """By uid: the position of each execution."""
        self._released: list[tuple[int, int]] = []
        """A heap of (position of its first execution, uid) for the jobs whose last slot was freed. An entry may be
        outdated."""

    @property
    def released(self) -> int:
        """The number of jobs whose first execution may use a kept slot, at most."""
        return len(self._released)

    def add(self, execution_id: str, uid: int) -> None:
        self._uids[execution_id] = uid
        self._by_job.setdefault(uid, OrderedDict())[execution_id] = self._next_position
        self._next_position += 1

    def remove(self, execution_id: str) -> None:
        uid = self._uids.pop(execution_id)
        del self._by_job[uid][execution_id]
        if not self._by_job[uid]:
            del self._by_job[uid]
        if not self._uids:
            self._released.clear()

    def on_slot_freed(self, uid: int) -> None:
        if uid in self._by_job and not self._slots.has_job(uid):
            heapq.heappush(self._released, (next(iter(self._by_job[uid].values())), uid))

    def first_unblocked(self) -> str | None:
        """Return the first execution that is no longer blocked, if there is one."""
        released = self._first_released()
        return released if self._slots.is_short else next(iter(self._uids), None)

    def _first_released(self) -> str | None:
        """Return the first execution of a job that has no slot, and drop the outdated entries before it."""
        while self._released:
            position, uid = self._released[0]
            if uid not in self._by_job or self._slots.has_job(uid):
                heapq.heappop(self._released)
                continue
            execution_id, first_position = next(iter(self._by_job[uid].items()))
            if first_position == position:
                return execution_id
            heapq.heapreplace(self._released, (first_position, uid))
        return None
