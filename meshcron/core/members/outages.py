"""Remembers that a `no_quorum` notification was sent, so that it is not repeated after a restart or by another replica.

Without a leader, this cannot be recorded in the log. So each replica stores the outage on its own disk and includes it
in its heartbeats, until the log records that the outage has ended.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from meshcron.core.catalog.state.meta_rows import json_text
from meshcron.core.catalog.state.state import State
from meshcron.core.turn import Turn
from meshcron.domain.notices import Outage
from meshcron.formats.rows import MetaRow

KEY = "reported outage"
"""The key of the `meta` row with this agent's local copy. The log does not depend on it."""


class Outages:
    """Stores the last outage that this agent or another replica has reported."""

    def __init__(self, state: State, meta: Mapping[str, str]) -> None:
        self._state = state
        self._last = msgspec.json.decode(meta[KEY], type=Outage) if KEY in meta else None

    @property
    def open(self) -> Outage | None:
        """The reported outage whose end is not recorded in the log yet; None if there is none."""
        return self._last if self._last is not None and self._last.number > self._state.outage_closed else None

    def add(self, outage: Outage, turn: Turn) -> None:
        """Merge a reported outage into the stored one. Partitioned replicas may each have reported the same outage."""
        if outage.number <= self._state.outage_closed:
            return
        if (known := self.open) is not None:
            receivers = tuple(sorted({*known.receivers, *outage.receivers}))
            outage = replace(
                max(known, outage, key=lambda version: (version.number, version.sender)), receivers=receivers
            )
        if outage != self._last:
            self._last = outage
            turn.write(MetaRow(KEY, json_text(outage)))
