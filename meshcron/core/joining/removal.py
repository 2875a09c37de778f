"""Remembers that this agent was removed from its cluster. After a restart, no member may be there to repeat it."""

from __future__ import annotations

from collections.abc import Mapping

from meshcron.core.turn import Turn
from meshcron.formats.rows import Drop, MetaRow

KEY = "removed"
"""The key of a `meta` row that is not replicated. Its value is the node ID, so a copy elsewhere has no effect."""


class Removal:
    """Whether this agent has learned of its removal. Its copy of the catalog is then never updated again."""

    def __init__(self, node_id: str, meta: Mapping[str, str]) -> None:
        self._node_id = node_id
        self.is_known = meta.get(KEY) == node_id

    def record(self, turn: Turn) -> None:
        if not self.is_known:
            self.is_known = True
            turn.write(MetaRow(KEY, self._node_id))

    def forget(self, turn: Turn) -> None:
        """Call this when the agent has a leader again: it was recovered, or the member that refused it was wrong."""
        self.is_known = False
        turn.write(Drop("meta", (KEY,)))
