"""Removes the unencrypted credentials of receivers from this agent's log, once the state has none left.

The log normally keeps its last 10,000 entries, which a quiet cluster takes years to write.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from meshcron.core.catalog.state.notice_queues import receivers_of
from meshcron.core.catalog.state.state import State
from meshcron.core.ledger.interface import Committed
from meshcron.core.turn import Turn
from meshcron.domain.notices import ENCRYPTED_SINCE
from meshcron.formats import entries
from meshcron.formats.protocol import ProtocolSchema
from meshcron.formats.rows import LogRow


class Erasure:
    """Tracks the last log entry with unencrypted credentials. Each agent decides for itself."""

    def __init__(
        self, state: State, erase: Callable[[int, Turn], None], log: Iterable[LogRow], protocol_schema: ProtocolSchema
    ) -> None:
        """`erase` removes the log up to an index. `log`: the entries on the disk."""
        self._state = state
        self._erase = erase
        candidates = (row for row in log if row.index <= state.applied[0] and b"receiver" in row.body)
        self._last_index = max(
            (row.index for row in candidates if _is_plain(protocol_schema.decode(row.body))), default=0
        )
        self._is_pending = self._last_index > 0

    def applying(self, committed: Committed) -> None:
        """Call this before an entry is applied."""
        if isinstance(committed.entry, entries.ResourcePut | entries.ResourceDelete):
            if _is_plain(committed.entry):
                self._last_index = committed.index
            self._is_pending |= self._last_index == committed.index or self._state.has_plain_receivers

    def advance(self, turn: Turn) -> None:
        """Cut the log if the time has come. A follower that still needs those entries gets a snapshot."""
        if self._is_pending and self._state.protocol >= ENCRYPTED_SINCE and not self._state.has_plain_receivers:
            self._is_pending = False
            self._erase(self._last_index, turn)


def _is_plain(entry: entries.Entry) -> bool:
    stored = receivers_of([entry.resource]) if isinstance(entry, entries.ResourcePut) else {}
    return any(receiver.is_plain for receiver in stored.values())
