"""Tracks when running processes must be sent SIGTERM or SIGKILL."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator

DEAD_DEADLINES_MAX = 64
"""Deadlines of finished executions are pruned when the queue exceeds this size plus four per running execution. A
running execution has at most two live deadlines."""


class Deadlines:
    """A priority queue of the monotonic times at which running processes must be sent SIGTERM or SIGKILL."""

    def __init__(self, runs: Callable[[str], bool]) -> None:
        """`runs` returns whether the process of an execution is running."""
        self._runs = runs
        self._heap: list[tuple[int, str, bool]] = []

    def __len__(self) -> int:
        return len(self._heap)

    def next_wakeup(self) -> int | None:
        return self._heap[0][0] if self._heap else None

    def add(self, boot_us: int, execution_id: str, *, force: bool, busy: int) -> None:
        """Schedule SIGTERM, or SIGKILL with `force`, for an execution. `busy` is the number of running executions."""
        heapq.heappush(self._heap, (boot_us, execution_id, force))
        self.prune(busy)

    def pop_passed(self, now_boot_us: int) -> Iterator[tuple[str, bool]]:
        """Pop the expired deadlines of running executions. Yields (execution id, whether to send SIGKILL)."""
        while self._heap and self._heap[0][0] <= now_boot_us:
            _, execution_id, force = heapq.heappop(self._heap)
            if self._runs(execution_id):
                yield execution_id, force

    def prune(self, busy: int) -> None:
        """Drop the deadlines of finished executions if the queue is too long for `busy` running executions.

        Otherwise a job that runs every second with a timeout of a day would leave 86,400 deadlines. The amortized cost
        is low, because each pass removes at least half of the queue.
        """
        if self.too_many(busy):
            self._heap = [deadline for deadline in self._heap if self._runs(deadline[1])]
            heapq.heapify(self._heap)

    def too_many(self, busy: int) -> bool:
        """Whether the queue holds more deadlines than `busy` running executions can need."""
        return len(self._heap) > DEAD_DEADLINES_MAX + 4 * busy
