"""Keeps the record of each execution on this machine: until the leader has its result, and no order for it is valid."""

from __future__ import annotations

import heapq
from collections.abc import Iterable

from meshcron.core.clocks import ClusterClock
from meshcron.core.effects import ForgetProcess, Send
from meshcron.core.runner.execution import SEEN_CHANGES, LocalExecution
from meshcron.core.runner.fencing import FenceState
from meshcron.core.runner.outbox import Outbox
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.formats.messages import (
    Result,
    ResultItem,
)
from meshcron.formats.rows import Drop, SeenRow

FORGET_EVERY_US = SECOND_US
"""The interval at which the rows of acknowledged executions are garbage-collected."""

UNDELETED_MAX = 100
"""The rows of forgotten executions are deleted in the commit of the next execution, unless this many are waiting."""


class Records:
    """Persists the executions, sends their results, and deletes those that are over."""

    def __init__(self, node_id: str, rows: Iterable[SeenRow], fencing: FenceState, clock: ClusterClock) -> None:
        self._node_id = node_id
        self.seen = {row.execution_id: LocalExecution.from_row(row) for row in rows}
        self._fencing = fencing
        self._clock = clock
        self._outbox = Outbox()
        self._forgettable: list[tuple[int, str]] = []
        """A heap of the acknowledged executions, by start deadline."""
        self._forgot_boot_us = 0
        self._undeleted: list[str] = []
        """The forgotten executions whose rows are still on the disk. After a restart they are forgotten again."""

    def resume(self, seen: LocalExecution) -> None:
        """Continue with an execution that was over before the agent restarted."""
        if seen.acknowledged:
            self._retire(seen)
        elif seen.result:
            self._outbox.put(seen.result)

    @property
    def has_results(self) -> bool:
        return len(self._outbox) > 0

    def wakeups(self, *, has_leader: bool) -> list[int]:
        """Return the monotonic times of the next retransmission and the next deletion, if there are any."""
        wakeups = [at_us] if has_leader and (at_us := self._outbox.next_wakeup()) is not None else []
        if self._clock.running and self._forgettable:
            forgettable_boot_us = self._clock.boot_us(self._forgettable[0][0])
            wakeups.append(max(forgettable_boot_us, self._forgot_boot_us + FORGET_EVERY_US))
        return wakeups

    def remember(self, seen: LocalExecution, turn: Turn) -> None:
        known = self.seen.get(seen.execution_id)
        old = known.state if known else None
        assert (old, seen.state) in SEEN_CHANGES, f"{seen.execution_id}: {old} becomes {seen.state}"
        self.seen[seen.execution_id] = seen
        if self._undeleted:
            self._delete_forgotten(turn)
        turn.write(seen.row())
        if seen.acknowledged:
            self._retire(seen)

    def finish(self, seen: LocalExecution, item: ResultItem, turn: Turn, *, is_held: bool) -> None:
        """Persist an execution's result. Unless it is held for a reboot, the next batch takes it to the leader."""
        seen.become("ended")
        seen.result = item
        turn.write(seen.row())
        if not is_held:
            self._outbox.put(item)

    def send(self, leader: str, turn: Turn) -> None:
        """Send the next batch of results, if one is due.

        The leader's own results do not wait for the disk, so their rows and their log entry share a commit.
        """
        if leader and (some := self._outbox.take(turn.now.boot_us)):
            send = turn.at_once if leader == self._node_id else turn.after_writes
            send(Send(leader, Result(some)))

    def acknowledge(self, execution_id: str, turn: Turn) -> bool:
        """Drop a result that the leader has committed. Returns False if there is none.

        The execution stays until its start deadline has passed, so that a duplicate run request is still recognized.
        """
        seen = self.seen.get(execution_id)
        if seen is None or seen.acknowledged:
            return False
        self._outbox.acknowledge(execution_id)
        seen.acknowledged = True
        seen.result = None
        seen.order = None
        turn.write(seen.row())
        turn.after_writes(ForgetProcess(execution_id))
        self._retire(seen)
        return True

    def forget(self, seen: LocalExecution, turn: Turn) -> None:
        """Delete an execution of a standalone job, whose result is in the backlog. No order for it can arrive."""
        del self.seen[seen.execution_id]
        turn.write(Drop("seen", (seen.execution_id,)))
        turn.after_writes(ForgetProcess(seen.execution_id))

    def _retire(self, seen: LocalExecution) -> None:
        heapq.heappush(self._forgettable, (seen.start_by_cluster_us, seen.execution_id))

    def forget_old(self, turn: Turn) -> None:
        if not self._forgettable or not self._clock.running:
            return
        cluster_us = self._clock.cluster_us(turn.now)
        if self._forgettable[0][0] > cluster_us:
            return
        if turn.now.boot_us < self._forgot_boot_us + FORGET_EVERY_US:
            return
        self._forgot_boot_us = turn.now.boot_us
        while self._forgettable and self._forgettable[0][0] <= cluster_us:
            start_by_us, execution_id = heapq.heappop(self._forgettable)
            self._undeleted.append(execution_id)
            self.seen.pop(execution_id, None)
            # The mark is this deadline, not the current time, because our estimate may be ahead of the leader.
            self._fencing.mark(start_by_us)
        if len(self._undeleted) >= UNDELETED_MAX:
            self._delete_forgotten(turn)

    def _delete_forgotten(self, turn: Turn) -> None:
        """Store the high-water mark in the same transaction, so that a deleted execution is never accepted again."""
        self._fencing.write(turn)
        turn.write(Drop("seen", tuple(self._undeleted)))
        self._undeleted.clear()

    def check(self, *, held: int) -> None:
        """Assert that each unacknowledged result is in the outbox, except the `held` ones."""
        unacknowledged = sum(seen.result is not None and not seen.acknowledged for seen in self.seen.values()) - held
        assert len(self._outbox) == unacknowledged, f"{unacknowledged} outcomes, {len(self._outbox)} in the outbox"
