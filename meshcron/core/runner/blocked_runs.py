"""Sets aside the due executions that may not use a free slot (slots.py), so that no event has to scan them."""

from __future__ import annotations

import heapq
from collections import OrderedDict
from collections.abc import Iterator

from meshcron.core.runner.slots import Slots
from meshcron.domain.model import Spec


class BlockedRuns:
    """The executions that were blocked when their turn came, in that order. They stay until they start or expire."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self._last_position = 0
        self._users: dict[str, str] = {}
        """The user of each execution."""
        self._by_user: dict[str, _UserRuns] = {}

    def __iter__(self) -> Iterator[str]:
        return iter(self._users)

    @property
    def released(self) -> int:
        """The number of jobs whose first execution may use a kept slot, at most."""
        return sum(runs.released for user, runs in self._by_user.items() if not self._slots.blocks_user(user))

    def add(self, execution_id: str, spec: Spec) -> None:
        user = self._users[execution_id] = self._slots.user_of(spec)
        if user not in self._by_user:
            self._by_user[user] = _UserRuns(self._slots)
        self._last_position += 1
        self._by_user[user].add(execution_id, spec.uid, self._last_position)

    def remove(self, execution_id: str) -> None:
        user = self._users.pop(execution_id)
        self._by_user[user].remove(execution_id)
        if not self._by_user[user]:
            del self._by_user[user]

    def on_slot_freed(self, uid: int) -> None:
        for runs in self._by_user.values():  # an edit may have changed the job's user
            runs.release(uid)

    def first_unblocked(self) -> str | None:
        """Return the first execution that is no longer blocked, if there is one."""
        firsts = (
            runs.first(is_short=self._slots.is_short(user))
            for user, runs in self._by_user.items()
            if not self._slots.blocks_user(user)
        )
        _, execution_id = min(filter(None, firsts), default=(0, None))
        return execution_id


class _UserRuns:
    """The blocked executions of one user."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self._uids: OrderedDict[str, int] = OrderedDict()
        """The job of each execution."""
        self._by_job: dict[int, OrderedDict[str, int]] = {}
        """By uid: the position of each execution."""
        self._released: list[tuple[int, int]] = []
        """A heap of (position of its first execution, uid) for the jobs that have no slot. An entry may be
        outdated."""
        self._released_uids: set[int] = set()
        """The jobs in that heap."""

    def __len__(self) -> int:
        return len(self._uids)

    @property
    def released(self) -> int:
        return len(self._released)

    def add(self, execution_id: str, uid: int, position: int) -> None:
        self._uids[execution_id] = uid
        self._by_job.setdefault(uid, OrderedDict())[execution_id] = position
        self.release(uid)

    def remove(self, execution_id: str) -> None:
        uid = self._uids.pop(execution_id)
        del self._by_job[uid][execution_id]
        if not self._by_job[uid]:
            del self._by_job[uid]

    def release(self, uid: int) -> None:
        """Let the first execution of a job use a kept slot, if the job has no slot."""
        if uid in self._by_job and uid not in self._released_uids and not self._slots.has_job(uid):
            self._released_uids.add(uid)
            heapq.heappush(self._released, (next(iter(self._by_job[uid].values())), uid))

    def first(self, *, is_short: bool) -> tuple[int, str] | None:
        """Return the position and id of the first execution; with `is_short`, of the first that may use a kept slot."""
        released = self._first_released()
        if is_short:
            return released
        execution_id, uid = next(iter(self._uids.items()))
        return self._by_job[uid][execution_id], execution_id

    def _first_released(self) -> tuple[int, str] | None:
        """Return the first execution of a job that has no slot, and drop the outdated entries before it."""
        while self._released:
            position, uid = self._released[0]
            if uid not in self._by_job or self._slots.has_job(uid):
                heapq.heappop(self._released)
                self._released_uids.remove(uid)
                continue
            execution_id, first_position = next(iter(self._by_job[uid].items()))
            if first_position == position:
                return position, execution_id
            heapq.heapreplace(self._released, (first_position, uid))
        return None
