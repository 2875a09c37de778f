"""A queue of the instants at which processes get a TERM or a KILL. runner.py decides on the signals."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator

DEAD_DEADLINES_MAX = 64
"""How many deadlines are kept, beside four for each execution that runs, before those of ended executions are dropped.
Two for each may still come true."""


class Deadlines:
    """The deadlines of an agent's processes, on the suspend-counting clock."""

    def __init__(self, runs: Callable[[str], bool]) -> None:
        """`runs`: whether an execution's process runs."""
        self._runs = runs
        self._heap: list[tuple[int, str, bool]] = []

    def __len__(self) -> int:
        return len(self._heap)

    def next_wakeup(self) -> int | None:
        return self._heap[0][0] if self._heap else None

    def add(self, boot_us: int, execution_id: str, *, force: bool, busy: int) -> None:
        """Remember that an execution must get TERM, or KILL with `force`, at that time. `busy`: as for `prune`."""
        heapq.heappush(self._heap, (boot_us, execution_id, force))
        self.prune(busy)

    def passed(self, now_boot_us: int) -> Iterator[tuple[str, bool]]:
        """The executions that run past a deadline, and whether they are to be killed."""
        while self._heap and self._heap[0][0] <= now_boot_us:
            _, execution_id, force = heapq.heappop(self._heap)
            if self._runs(execution_id):
                yield execution_id, force

    def prune(self, busy: int) -> None:
        """Drop the deadlines of what has ended, once there are too many for the `busy` executions that hold a slot.

        A job of every second with a timeout of a day would leave 86,400 of them. This costs little: at least half of
        the deadlines that are looked through go.
        """
        if self.too_many(busy):
            self._heap = [one for one in self._heap if self._runs(one[1])]
            heapq.heapify(self._heap)

    def too_many(self, busy: int) -> bool:
        """Whether there are more than so many executions can need."""
        return len(self._heap) > DEAD_DEADLINES_MAX + 4 * busy
