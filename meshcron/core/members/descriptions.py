"""Stores the tags and host attributes of the members on the disk of each replica.

Current values arrive in heartbeats. The stored copy is needed when the leader restarts while a member is offline. The
leader then still knows which jobs that member should run, and records their scheduled runs as `skipped: agent down`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec
from msgspec import Struct

from meshcron.core.turn import Turn
from meshcron.formats.messages import Profile
from meshcron.formats.rows import Drop, MetaRow

KEY = "heard "
"""The key prefix of the `meta` rows that hold a description. The member's node id follows."""

_encoder = msgspec.json.Encoder()


class Description(Struct, frozen=True, array_like=True):
    """The tags and host attributes by which jobs select a member."""

    tags: dict[str, str]
    facts: dict[str, str]


_decoder: msgspec.json.Decoder[Description] = msgspec.json.Decoder(Description)


class Descriptions:
    """A local cache of the tags and host attributes that each member last reported. The log does not depend on it."""

    def __init__(self, meta: Mapping[str, str]) -> None:
        self._known: dict[str, Description] = {}
        self.load(meta)

    def load(self, meta: Mapping[str, str]) -> None:
        """Load the cache from the `meta` rows of the database or of a snapshot."""
        self._known = {key[len(KEY) :]: _decoder.decode(text) for key, text in meta.items() if key.startswith(KEY)}

    def of(self, node_id: str) -> Description | None:
        """Return the tags and host attributes that a member last reported, or None if it never has."""
        return self._known.get(node_id)

    def heard(self, profile: Profile, turn: Turn) -> None:
        reported = Description(profile.tags, profile.facts)
        if self._known.get(profile.node_id) != reported:
            self._known[profile.node_id] = reported
            turn.write(MetaRow(KEY + profile.node_id, _encoder.encode(reported).decode()))

    def keep_only(self, node_ids: Collection[str], turn: Turn) -> None:
        """Delete the descriptions of all members except those in `node_ids`."""
        gone = tuple(sorted(self._known.keys() - set(node_ids)))
        for node_id in gone:
            del self._known[node_id]
        if gone:
            turn.write(Drop("meta", tuple(KEY + node_id for node_id in gone)))
