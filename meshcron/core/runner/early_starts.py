"""Tracks the executions whose process is spawned before their due time, and waits at a start barrier."""

from __future__ import annotations

import heapq
from collections.abc import Mapping

from meshcron.core.clocks import BACK_US, ClusterClock
from meshcron.core.runner.execution import LocalExecution
from meshcron.core.runner.slots import Slots
from meshcron.core.runner.specs import Specs
from meshcron.domain.model import Barrier
from meshcron.formats.messages import Order

LEAD_US = 300_000
"""How long before its due time an execution takes a slot and gets its process."""

LEAD_MIN_US = 10_000
"""An execution that is due sooner than this is spawned at its due time, because a barrier would gain nothing."""

WAITING_MAX = 256
"""The maximum number of processes that wait at a barrier."""

AHEAD_MAX_US = 50_000
"""How far the estimate of cluster time may move forward before the waiting processes are cancelled."""


class EarlyStarts:
    """Decides which executions are spawned early, and which of the waiting processes must be cancelled."""

    def __init__(self, seen: Mapping[str, LocalExecution], clock: ClusterClock, slots: Slots, specs: Specs) -> None:
        self._seen = seen
        self._clock = clock
        self._slots = slots
        self._specs = specs
        self.lead_us = LEAD_US
        self._candidates: list[tuple[int, str]] = []
        """A heap of (due time, execution id)."""
        self._waiting: dict[str, tuple[int, int]] = {}
        """By execution id: the due time in cluster time, and the monotonic time at which the barrier opens."""
        self._adopted: set[str] = set()
        """The executions that were `starting` before the restart. Their processes may be waiting too."""
        self._cancelling: set[str] = set()
        self._origin_boot_us = 0
        """The monotonic time of cluster time 0, when the barriers were last compared with the clock."""

    def __contains__(self, execution_id: str) -> bool:
        """Whether the execution's process may still be waiting."""
        return execution_id in self._waiting or execution_id in self._adopted

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, order: Order) -> None:
        heapq.heappush(self._candidates, (order.due_cluster_us, order.execution_id))

    def adopt(self, execution_id: str) -> None:
        self._adopted.add(execution_id)

    def is_adopted(self, execution_id: str) -> bool:
        return execution_id in self._adopted

    def remove(self, execution_id: str) -> None:
        """Forget an execution whose command has started, or never will."""
        self._waiting.pop(execution_id, None)
        self._adopted.discard(execution_id)
        self._cancelling.discard(execution_id)

    def next_wakeup(self, *, has_slot: bool) -> int | None:
        """Return the monotonic time at which a process must be spawned, or the barriers compared with the clock."""
        if self._waiting and self._origin_boot_us != self._clock.boot_us(0):
            return 0
        if has_slot and self._candidates and len(self._waiting) < WAITING_MAX:
            return self._clock.boot_us(self._candidates[0][0] - self.lead_us)
        return None

    def expire(self, cluster_us: int) -> None:
        """Drop the candidates that are too close to their due time."""
        while self._candidates and self._candidates[0][0] < cluster_us + LEAD_MIN_US:
            heapq.heappop(self._candidates)

    def take(self, cluster_us: int) -> tuple[LocalExecution, Order, Barrier] | None:
        """Pop the next execution to spawn early, or return None if there is none yet.

        A blocked execution is dropped here, and joins the queue for a slot when it is due.
        """
        while self._candidates and len(self._waiting) < WAITING_MAX:
            if self._candidates[0][0] > cluster_us + self.lead_us:
                break
            due_us, execution_id = heapq.heappop(self._candidates)
            seen = self._seen.get(execution_id)
            if seen is None or seen.state != "accepted" or seen.order is None:
                continue
            if not self._slots.blocks(self._specs[seen.order.digest]):
                barrier = Barrier(self._clock.boot_us(due_us), self._clock.boot_us(seen.start_by_cluster_us))
                self._waiting[execution_id] = due_us, barrier.opens_boot_us
                return seen, seen.order, barrier
        return None

    def cancel_mistimed(self) -> list[str]:
        """Return the executions to cancel because cluster time has stepped since their barriers were set."""
        if self._origin_boot_us == self._clock.boot_us(0):
            return []
        self._origin_boot_us = self._clock.boot_us(0)
        return self._cancel(
            [
                execution_id
                for execution_id, (due_us, opens_us) in self._waiting.items()
                if not -AHEAD_MAX_US <= self._clock.boot_us(due_us) - opens_us <= BACK_US
            ]
        )

    def cancel_for_slots(self, slots: int, cluster_us: int) -> list[str]:
        """Return the executions to cancel so that due executions get `slots` slots, those that are due last first."""
        missing = slots - len(self._cancelling)
        if missing <= 0:
            return []
        later = [
            (due_us, execution_id)
            for execution_id, (due_us, _) in self._waiting.items()
            if due_us > cluster_us and execution_id not in self._cancelling
        ]
        return self._cancel([execution_id for _, execution_id in heapq.nlargest(missing, later)])

    def _cancel(self, execution_ids: list[str]) -> list[str]:
        fresh = [execution_id for execution_id in execution_ids if execution_id not in self._cancelling]
        self._cancelling.update(fresh)
        return fresh
