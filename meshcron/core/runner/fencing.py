"""Fencing: tracks the cluster and the highest leader term whose orders this agent accepts. See DESIGN.md."""

from __future__ import annotations

from meshcron.core.turn import Turn
from meshcron.formats.ledger_messages import Fence
from meshcron.formats.rows import MarkRow


class Obeyed:
    """The persistent state used to reject stale orders: the cluster id, a fencing token and a high-water mark of
    time."""

    def __init__(self, mark: MarkRow) -> None:
        self.cluster = mark.cluster
        """The cluster whose orders this agent accepts, or accepted before its restart; "" = none yet."""
        self.fence = Fence(mark.generation, mark.term)
        """The highest fencing token that this agent has accepted."""
        self.mark_cluster_us = mark.cluster_us
        """The durable high-water mark of cluster time. Orders whose start deadline is not after it are rejected."""

    def enter(self, cluster: str, generation: int, turn: Turn) -> None:
        """Accept orders only from this cluster, in this generation or a later one. The setting survives restarts.

        The fencing token and the high-water mark are reset when the cluster changes. Delayed orders of the old cluster
        are then rejected only because they name an earlier incarnation of this agent.
        """
        if cluster not in ("", self.cluster):
            if self.cluster:
                self.fence, self.mark_cluster_us = Fence(), 0
            self.cluster = cluster
            self._write(turn)
        self.obey(Fence(generation, 0), turn)

    def obey(self, fence: Fence, turn: Turn) -> None:
        """Raise the stored fencing token, so that orders with a lower token are rejected from now on."""
        if fence > self.fence:
            self.fence = fence
            self._write(turn)

    def mark(self, cluster_us: int, turn: Turn) -> None:
        """Raise the high-water mark, so that orders that had to start by `cluster_us` are rejected from now on."""
        self.mark_cluster_us = max(self.mark_cluster_us, cluster_us)
        self._write(turn)

    def _write(self, turn: Turn) -> None:
        turn.write(MarkRow(self.mark_cluster_us, self.fence.generation, self.fence.term, self.cluster))
