"""Knows whom this agent obeys: one cluster, and there the highest fence so far. DESIGN.md explains fence and mark."""

from __future__ import annotations

from meshcron.core.turn import Turn
from meshcron.formats.ledger_messages import Fence
from meshcron.formats.rows import MarkRow


class Obeyed:
    """The cluster whose orders this agent obeys, with its fence and its mark. Each change is written down."""

    def __init__(self, mark: MarkRow) -> None:
        self.cluster = mark.cluster
        """The cluster whose orders this agent obeys, or obeyed before this start; "" = none yet."""
        self.fence = Fence(mark.generation, mark.term)
        """The highest fence that this agent has obeyed."""
        self.mark_cluster_us = mark.cluster_us
        """The durable high-water mark of cluster time. An execution that had to start by then is not accepted any
        more."""

    def enter(self, cluster: str, generation: int, turn: Turn) -> None:
        """Obey this generation of a cluster, and no lower one, also after a restart. Fence and mark belong to a
        cluster, so they begin anew in another one. Copies of the old cluster's orders name an earlier start of this
        agent, and only that keeps them from being obeyed."""
        if cluster not in ("", self.cluster):
            if self.cluster:
                self.fence, self.mark_cluster_us = Fence(), 0
            self.cluster = cluster
            self._write(turn)
        self.obey(Fence(generation, 0), turn)

    def obey(self, fence: Fence, turn: Turn) -> None:
        """Obey no lower fence than this one from now on."""
        if fence > self.fence:
            self.fence = fence
            self._write(turn)

    def mark(self, cluster_us: int, turn: Turn) -> None:
        """Accept nothing any more that had to start by this instant."""
        self.mark_cluster_us = max(self.mark_cluster_us, cluster_us)
        self._write(turn)

    def _write(self, turn: Turn) -> None:
        turn.write(MarkRow(self.mark_cluster_us, self.fence.generation, self.fence.term, self.cluster))
