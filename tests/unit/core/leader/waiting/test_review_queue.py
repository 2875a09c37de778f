"""The order in which the leader looks at waiting runs."""

from __future__ import annotations

from meshcron.core.leader.waiting.review_queue import STALE_MAX, ReviewQueue


def test_the_queue_stays_small_and_in_order_when_a_run_is_moved_again_and_again() -> None:
    queue = ReviewQueue()
    for key, at_us in (("last", 30), ("removed", 5), ("first", 10)):
        queue.add(key, at_us)
    queue.remove("removed")
    for at_us in range(3 * STALE_MAX, 19, -1):
        queue.add("moved", at_us)
    assert len(queue) <= 2 * 3 + STALE_MAX
    assert [queue.take(3 * STALE_MAX) for _ in range(4)] == ["first", "moved", "last", ""]
