"""Stores the tags, host attributes and protocol versions of the members on the disk of each replica.

Current values arrive in heartbeats. The stored copy is needed when the leader restarts while a member is offline. The
leader then still knows which jobs that member should run, and records their scheduled runs as `skipped: agent down`.
It can also raise the protocol of a cluster whose members are never online together.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

import msgspec
from msgspec import Struct

from meshcron.core.turn import Turn
from meshcron.formats.messages import Profile
from meshcron.formats.protocol import is_outdated
from meshcron.formats.rows import Drop, MetaRow

KEY = "heard "
"""The key prefix of the `meta` rows that hold a description. The member's node id follows."""

RUN_STEPS = 10
"""In how many steps `Description.run_us` grows. Each step is a disk write, and a restart loses the unfinished one."""

_encoder = msgspec.json.Encoder()


class Description(Struct, frozen=True, array_like=True):
    """What a member last reported. A row from before protocol 5 has only the first two fields."""

    tags: dict[str, str]
    facts: dict[str, str]
    protocol: int = 0
    """The highest protocol that the member supports; 0 = unknown."""
    run_us: int = 0
    """How long this agent has seen the member online with that protocol, in total, while the cluster's was lower."""
    is_refused: bool = False
    """True if that protocol was lower than the cluster's when the member reported it."""


_decoder: msgspec.json.Decoder[Description] = msgspec.json.Decoder(Description)


class Descriptions:
    """A local cache of what each member last reported. The log does not depend on it."""

    def __init__(self, meta: Mapping[str, str], trial_us: int) -> None:
        """`trial_us` is how long a member must run a new version before the cluster may depend on it."""
        self._trial_us = trial_us
        self._known: dict[str, Description] = {}
        self._unsaved_us: dict[str, int] = {}
        self.outdated: set[str] = set()
        """The node ids of the members whose messages are dropped, because they are older than the last release."""
        self.load(meta)

    def load(self, meta: Mapping[str, str]) -> None:
        """Load the cache from the `meta` rows of the database or of a snapshot."""
        self._known = {key[len(KEY) :]: _decoder.decode(text) for key, text in meta.items() if key.startswith(KEY)}

    def presume_outdated(self, node_ids: Iterable[str]) -> None:
        """Count members as outdated until they report their version, unless a current one is stored."""
        for node_id in node_ids:
            known = self._known.get(node_id)
            if known is None or is_outdated(known.protocol):
                self.outdated.add(node_id)

    def of(self, node_id: str) -> Description | None:
        """Return what a member last reported, or None if it never has."""
        return self._known.get(node_id)

    def tried_protocol(self, node_id: str) -> int:
        """Return the protocol of a member that has run its version for long enough; otherwise 0."""
        known = self._known.get(node_id)
        return known.protocol if known and known.run_us >= self._trial_us else 0

    def is_refused(self, node_id: str) -> bool:
        """Whether a member was too old for the cluster when it last reported."""
        known = self._known.get(node_id)
        return known is not None and known.is_refused

    def record_contact(self, profile: Profile, run_us: int, cluster_protocol: int, turn: Turn) -> None:
        """Record a heartbeat, or a join request that was refused for its version.

        `run_us` is the time since the previous heartbeat that counts toward the member's trial.
        """
        known = self._known.get(profile.node_id)
        total_us = known.run_us if known and known.protocol == profile.protocol else 0
        unsaved_us = self._unsaved_us.pop(profile.node_id, 0) + run_us
        if run_us and total_us < self._trial_us:
            if unsaved_us * RUN_STEPS >= self._trial_us:
                total_us += unsaved_us
            else:
                self._unsaved_us[profile.node_id] = unsaved_us
        reported = Description(
            profile.tags, profile.facts, profile.protocol, total_us, profile.protocol < cluster_protocol
        )
        if self._known.get(profile.node_id) != reported:
            self._known[profile.node_id] = reported
            turn.write(MetaRow(KEY + profile.node_id, _encoder.encode(reported).decode()))

    def keep_only(self, node_ids: Collection[str], turn: Turn) -> None:
        """Delete the descriptions of all members except those in `node_ids`."""
        gone = tuple(sorted(self._known.keys() - set(node_ids)))
        for node_id in gone:
            del self._known[node_id]
            self._unsaved_us.pop(node_id, None)
        if gone:
            turn.write(Drop("meta", tuple(KEY + node_id for node_id in gone)))
