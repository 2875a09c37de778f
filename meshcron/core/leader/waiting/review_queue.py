"""Decides when the leader next looks at each waiting run."""

from __future__ import annotations

import heapq

REVIEWS_PER_TURN = 100
"""The maximum number of waiting runs that are looked at while handling one event."""

STALE_MAX = 1000
"""The heap is rebuilt when its stale items exceed the number of queued runs by this many."""


class ReviewQueue:
    """A priority queue of the keys of waiting runs, by cluster time. Each run is in it at most once.

    Whoever takes a run from the queue and lets it wait must say when to look at it again: at a time, after a change to
    its job, or both.
    """

    def __init__(self) -> None:
        self._heap: list[tuple[int, str]] = []
        self._times: dict[str, int] = {}
        """The time of each queued run. Heap items with another time are stale."""
        self._held: dict[int, set[str]] = {}

    def __len__(self) -> int:
        return len(self._heap)

    def add(self, key: str, cluster_us: int) -> None:
        """Look at a run at `cluster_us`, unless it is queued for an earlier time."""
        if key not in self._times or cluster_us < self._times[key]:
            self._times[key] = cluster_us
            heapq.heappush(self._heap, (cluster_us, key))
        if len(self._heap) > 2 * len(self._times) + STALE_MAX:
            self._heap = [(at_us, key) for key, at_us in self._times.items()]
            heapq.heapify(self._heap)

    def remove(self, key: str) -> None:
        self._times.pop(key, None)

    def hold(self, uid: int, key: str) -> None:
        """Look at a run when the next entry about its job is applied, whether or not that entry has an effect."""
        self._held.setdefault(uid, set()).add(key)

    def release(self, uid: int) -> set[str]:
        """Return and forget the runs that are held for a job."""
        return self._held.pop(uid, set())

    def next_cluster_us(self) -> int | None:
        while self._heap and self._times.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def take(self, cluster_us: int) -> str:
        """Remove the earliest run that is due at `cluster_us`, and return its key; "" if none is due."""
        next_us = self.next_cluster_us()
        if next_us is None or next_us > cluster_us:
            return ""
        _, key = heapq.heappop(self._heap)
        del self._times[key]
        return key
