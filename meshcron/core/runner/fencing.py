"""Keeps the persistent limits by which an agent rejects the run requests of former leaders, and expired ones."""

from __future__ import annotations

from meshcron.core.turn import Turn
from meshcron.formats.ledger_messages import Fence
from meshcron.formats.rows import MarkRow


class FenceState:
    """The persistent state with which this agent rejects outdated run requests.

    It holds the cluster id and two limits. `fence` is the newest (generation, Raft term) that this agent has accepted,
    and rejects requests from former leaders. `mark_cluster_us` is a time that has passed, and rejects requests that had
    to start by then.
    """

    def __init__(self, mark: MarkRow) -> None:
        self.cluster = mark.cluster
        """The cluster whose run requests this agent accepts, or accepted before its restart. It is "" if there is none
        yet."""
        self.fence = Fence(mark.generation, mark.term)
        """The highest (generation, Raft term) that this agent has accepted. It serves as a fencing token."""
        self.mark_cluster_us = mark.cluster_us
        """A cluster time that is known to have passed. Run requests that had to start by then are rejected."""

    def enter(self, cluster: str, generation: int, turn: Turn) -> None:
        """Accept run requests only from `cluster`, in `generation` or a later one. The setting survives restarts.

        When the cluster changes, the stored term and time limit are reset. Delayed requests from the old cluster are
        still rejected, but only because they are addressed to an earlier start of this agent.
        """
        if cluster not in ("", self.cluster):
            if self.cluster:
                self.fence, self.mark_cluster_us = Fence(), 0
            self.cluster = cluster
            self.write(turn)
        self.obey(Fence(generation, 0), turn)

    def obey(self, fence: Fence, turn: Turn) -> None:
        """Record a leader's (generation, Raft term) if it is the highest so far. Requests from older leaders are then
        rejected."""
        if fence > self.fence:
            self.fence = fence
            self.write(turn)

    def forget_term(self, turn: Turn) -> None:
        """Accept every term of this generation again, because the only voter was rolled back to an earlier one."""
        self.fence = Fence(self.fence.generation, 0)
        self.write(turn)

    def mark(self, cluster_us: int) -> None:
        """Reject the run requests that had to start by `cluster_us`, which has passed. `write` makes that durable."""
        self.mark_cluster_us = max(self.mark_cluster_us, cluster_us)

    def write(self, turn: Turn) -> None:
        turn.write(MarkRow(self.mark_cluster_us, self.fence.generation, self.fence.term, self.cluster))
