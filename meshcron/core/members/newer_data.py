"""A replica's record that it has newer data than the only voter, which was rolled back (core/rollbacks/DESIGN.md)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import msgspec
from msgspec import Struct

from meshcron.core.catalog.state.meta_rows import json_text
from meshcron.core.catalog.state.state import State
from meshcron.core.settings import Settings
from meshcron.core.turn import Turn
from meshcron.formats.rows import MetaRow

KEY = "newer data"
"""The key of the `meta` row. The log does not depend on it."""


class NewerDataRow(Struct, frozen=True, kw_only=True):
    """What the replica `node_id` has that the voter lacks, and what becomes of it."""

    node_id: str
    generation: int
    voter: str
    """The name of the voter."""
    until_wall_us: int
    step: Literal["kept", "claimed", "taking_over"] = "kept"
    """`claimed` means that a user has requested the takeover, and the voter has yet to yield."""
    notified: tuple[str, ...] = ()
    """The names of the receivers that know of the kept data."""
    adopted_generation: int = 0
    """The generation that an adoption of the voter's older data has begun, or 0."""


class NewerData:
    """Stores that record. It ends with its generation."""

    def __init__(self, settings: Settings, state: State, meta: Mapping[str, str]) -> None:
        row = msgspec.json.decode(meta[KEY], type=NewerDataRow) if KEY in meta else None
        if row and (row.node_id, row.generation) != (settings.node_id, state.generation):
            row = None
        is_recovering = settings.generation > state.generation
        self.kept = None if is_recovering else row
        """While this is set, the agent takes nothing from other agents that would change its data."""
        self.recovered = row if is_recovering else None
        """Set if this start of the agent takes over."""
        self.others: dict[str, int] = {}
        """The last applied entry of each other replica that keeps newer data, by its name."""

    def keep(self, row: NewerDataRow, turn: Turn) -> None:
        self.kept = row
        turn.write(MetaRow(KEY, json_text(row)))
