"""The only voter's record of the replica that may replace it after a rollback (core/rollbacks/DESIGN.md).

The record is on the voter's own disk, so a snapshot of that disk has it too.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec import Struct

from meshcron.core.catalog.state.meta_rows import json_text
from meshcron.core.catalog.state.state import State
from meshcron.core.ledger.interface import Ledger
from meshcron.core.members.ring import Ring
from meshcron.core.settings import Settings
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.formats.messages import Witness
from meshcron.formats.rows import Drop, MetaRow

KEY = "successor"
"""The key of the `meta` row. The log does not depend on it."""

HEARING_US = 3 * SECOND_US
"""How long after the voter's start a write waits for the successor's first heartbeat, which may reveal a rollback."""


class SuccessorRow(Struct, frozen=True):
    """States that the replica `node_id` has every write in the log of `voter_id`, or that the voter has yielded."""

    voter_id: str
    node_id: str
    generation: int
    roster_index: int
    wall_us: int
    """The time of the witness that has shown this."""
    has_yielded: bool = False


def successor_row(meta: Mapping[str, str]) -> SuccessorRow | None:
    """Return the stored record. It may be that of another agent, or of an earlier generation."""
    return msgspec.json.decode(meta[KEY], type=SuccessorRow) if KEY in meta else None


class Successor:
    """Knows whether a replica has every write that this agent has accepted, and whether this agent has yielded."""

    def __init__(self, settings: Settings, state: State, ledger: Ledger, ring: Ring, meta: Mapping[str, str]) -> None:
        self._settings = settings
        self._state = state
        self._ledger = ledger
        self._ring = ring
        row = successor_row(meta)
        is_own = row and row.voter_id == settings.node_id and row.generation == state.generation >= settings.generation
        self._row = row if is_own else None
        self._written_index = ledger.last_index
        """No later entry is a client's write."""

    @property
    def ready(self) -> str:
        """The node id of the replica that has every write, or ""."""
        row = self._row
        return row.node_id if row and not row.has_yielded and row.roster_index == self._state.roster_index else ""

    @property
    def yielded_to(self) -> str:
        """The node id of the replica for which this agent has given up its vote, or ""."""
        return self._row.node_id if self._row and self._row.has_yielded else ""

    def has_every_write(self, node_id: str, witness: Witness) -> bool:
        """Whether a replica is the successor, and has not itself returned to a time before it became that."""
        return self._row is not None and self.ready == node_id and witness.wall_us >= self._row.wall_us

    def awaited_until_boot_us(self) -> int:
        """Return until when writes wait, so that they do not rule out a takeover; 0 = they need not."""
        is_awaited = self.ready and self._ring.beat_of(self.ready) is None
        return self._ring.started_boot_us + HEARING_US if is_awaited else 0

    def start(self) -> None:
        """Call this before the ledger starts, which would elect the only voter."""
        if self.yielded_to:
            self._ledger.stop_campaigning(frozenset({self.yielded_to}))

    def on_write_proposed(self, index: int, turn: Turn) -> None:
        """The record is deleted in the transaction that stores the write."""
        self._written_index = index
        if self._row is not None:
            self.forget(turn)

    def on_runs_applied(self, index: int, turn: Turn) -> None:
        """A takeover would lose the history of the runs that begin while the successor is offline."""
        if self.ready and index > self._written_index and not self._ring.is_heard(self.ready, turn.now.boot_us):
            self.forget(turn)

    def confirm(self, node_id: str, witness: Witness, turn: Turn) -> None:
        """Note that a replica has this agent's log up to `witness`."""
        if witness.index >= self._written_index and not self.ready:
            self._store(node_id, witness, turn, has_yielded=False)

    def forget(self, turn: Turn) -> None:
        self._row = None
        turn.write(Drop("meta", (KEY,)))

    def yield_to(self, node_id: str, witness: Witness, turn: Turn) -> None:
        """Give up the vote for the rest of this generation, also after a restart."""
        self._store(node_id, witness, turn, has_yielded=True)
        self.start()

    def _store(self, node_id: str, witness: Witness, turn: Turn, *, has_yielded: bool) -> None:
        own_id, state = self._settings.node_id, self._state
        self._row = SuccessorRow(own_id, node_id, state.generation, state.roster_index, witness.wall_us, has_yielded)
        turn.write(MetaRow(KEY, json_text(self._row)))
