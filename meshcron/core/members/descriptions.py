"""Keeps the tags and facts of the members on the disk of each agent that holds the log.

Heartbeats carry them, too, and are always newer. The copy on the disk is for a leader that was restarted after a member
had died: it knows what that member should run, and records its ticks as `skipped: agent down`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec
from msgspec import Struct

from meshcron.core.turn import Turn
from meshcron.formats.messages import Profile
from meshcron.formats.rows import Drop, MetaRow

KEY = "heard "
"""The rows of `meta` that hold a description begin with this; the node id of the member follows."""

_encoder = msgspec.json.Encoder()


class Description(Struct, frozen=True, array_like=True):
    """The tags and facts by which a member can be selected."""

    tags: dict[str, str]
    facts: dict[str, str]


_decoder: msgspec.json.Decoder[Description] = msgspec.json.Decoder(Description)


class Descriptions:
    """How each member last described itself. Every agent has a copy of its own; nothing in the log depends on it."""

    def __init__(self, meta: Mapping[str, str]) -> None:
        self._known: dict[str, Description] = {}
        self.load(meta)

    def load(self, meta: Mapping[str, str]) -> None:
        """Go on from rows that were read, or that a snapshot brought."""
        self._known = {key[len(KEY) :]: _decoder.decode(text) for key, text in meta.items() if key.startswith(KEY)}

    def of(self, node_id: str) -> Description | None:
        """How a member last described itself; None = this agent never heard it."""
        return self._known.get(node_id)

    def heard(self, profile: Profile, turn: Turn) -> None:
        said = Description(profile.tags, profile.facts)
        if self._known.get(profile.node_id) != said:
            self._known[profile.node_id] = said
            turn.write(MetaRow(KEY + profile.node_id, _encoder.encode(said).decode()))

    def keep_only(self, node_ids: Collection[str], turn: Turn) -> None:
        """Forget all but these members."""
        gone = tuple(sorted(self._known.keys() - set(node_ids)))
        for node_id in gone:
            del self._known[node_id]
        if gone:
            turn.write(Drop("meta", tuple(KEY + node_id for node_id in gone)))
