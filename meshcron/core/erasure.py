"""Removes unencrypted credentials from the log, once no receiver has any."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from meshcron.core.catalog.state.notice_queues import receivers_of
from meshcron.core.catalog.state.state import State
from meshcron.core.ledger.interface import Committed
from meshcron.core.turn import Turn
from meshcron.formats import entries
from meshcron.formats.protocol import Change, ProtocolSchema
from meshcron.formats.rows import LogRow


class Erasure:
    """Erases old unencrypted credentials of notification receivers from this agent's log.

    The log normally keeps its last 10,000 entries, which can span years in a quiet cluster. So once no current receiver
    has unencrypted credentials, each agent compacts its own log up to the last entry that contains any.
    """

    def __init__(
        self, state: State, erase: Callable[[int, Turn], None], log: Iterable[LogRow], protocol_schema: ProtocolSchema
    ) -> None:
        """Find the last applied entry with unencrypted credentials in `log`, the entries loaded from disk.

        `erase` is the function that compacts the log up to an index.
        """
        self._state = state
        self._erase = erase
        candidates = (row for row in log if row.index <= state.applied.index and b"receiver" in row.body)
        self._last_index = max(
            (row.index for row in candidates if _is_plain(protocol_schema.decode(row.body))), default=0
        )
        self._is_pending = self._last_index > 0

    def note_entry(self, committed: Committed) -> None:
        """Note whether an entry adds or replaces unencrypted credentials. Call this before the entry is applied."""
        if isinstance(committed.entry, entries.ResourcePut | entries.ResourceDelete):
            if _is_plain(committed.entry):
                self._last_index = committed.index
            self._is_pending |= self._last_index == committed.index or self._state.has_plain_receivers

    def advance(self, turn: Turn) -> None:
        """Compact the log once all receivers are encrypted. A follower that still needs those entries gets a
        snapshot."""
        if (
            self._is_pending
            and self._state.protocol >= Change.ENCRYPTED_RECEIVERS
            and not self._state.has_plain_receivers
        ):
            self._is_pending = False
            self._erase(self._last_index, turn)


def _is_plain(entry: entries.Entry) -> bool:
    stored = receivers_of([entry.resource]) if isinstance(entry, entries.ResourcePut) else {}
    return any(receiver.is_plain for receiver in stored.values())
