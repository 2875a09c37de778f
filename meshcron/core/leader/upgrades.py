"""Raises the cluster's protocol version: when a request needs it, with the first job, or after an upgrade.

The last two ways are for versions that change the effect of existing log entries. No request needs such a version, so
it would otherwise never be used.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from meshcron.core.ledger.interface import Ledger
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain import versions
from meshcron.domain.model import Instant, Member
from meshcron.domain.rotation import KIND as CLUSTER_KEY
from meshcron.formats import entries
from meshcron.formats.entries import Entry
from meshcron.formats.messages import Profile
from meshcron.formats.protocol import Change

JOINING_MAX = 1000
"""For how many of the latest agents that asked to join the leader keeps the version."""


class Upgrades:
    """Decides when to raise the cluster's protocol version, based on the versions that the members last reported."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self._settings = shared.settings
        self._state = shared.state
        self._ledger: Ledger = shared.ledger
        self._ring = shared.ring
        self._descriptions = shared.descriptions
        self._joining: dict[str, int] = {}
        """The protocols in the join requests of this term, by node id."""
        self._is_new = False
        """True if the first job was stored while a member's version was unknown. The cluster then needs no trial."""

    def prepare(self, wanted: Sequence[Entry], now: Instant) -> list[Entry]:
        """Return the entries to propose, preceded by a ProtocolVersion entry if they need a newer protocol.

        Raises Conflict, which lists the machines to upgrade, if the cluster cannot use that protocol yet.
        """
        needed = max(self._settings.protocol_schema.needs(entry) for entry in wanted)
        if _has_parents(wanted) and self._usable() >= Change.PARENT_VARIABLES:  # the job also works without them
            needed = max(needed, Change.PARENT_VARIABLES)
        if _stores(wanted, "receiver"):
            needed = max(needed, min(self._supported(), Change.WHOLE_RUNS))  # that protocol notifies more accurately
        if not self._state.jobs and any(isinstance(entry, entries.JobPut) for entry in wanted):
            supported = self._supported()
            self._is_new = not all(self._reported().values())
            if supported >= needed and supported > self._state.protocol:
                upgrade = entries.ProtocolVersion(supported)  # an earlier job of the same batch may have proposed it
                is_spare = needed <= self._state.protocol and upgrade in self._ledger.waiting_entries()
                return list(wanted) if is_spare else [upgrade, *wanted]
        if needed <= self._state.protocol:
            return list(wanted)
        if needed > self._usable() and (too_old := self._too_old(needed, wanted, now)):
            if older := _older_pause(wanted):
                return self.prepare(older, now)
            raise versions.too_old_error(too_old)
        return [entries.ProtocolVersion(needed), *wanted]

    def note_joining(self, profile: Profile) -> None:
        """Note the version in a request to join. It counts until the new member's first heartbeat.

        Agents that join together are admitted one at a time, so a request is kept although its agent is no member yet.
        """
        self._joining[profile.node_id] = profile.protocol
        if len(self._joining) > JOINING_MAX:
            del self._joining[next(iter(self._joining))]

    def watch(self, turn: Turn) -> None:
        """Raise the cluster to the highest protocol that every member has run for long enough.

        The members need not be online, or ever have been online together. An older agent cannot join afterwards, so a
        cluster without jobs is left alone.
        """
        now_us, protocol = turn.now.boot_us, self._state.protocol
        if protocol >= self._settings.protocol_schema.unasked or not self._state.jobs:
            return
        if not self._ledger.can_propose(now_us):
            return
        supported = self._supported()
        if self._is_new and all(self._reported().values()):
            self._is_new = False
        elif now_us - self._ring.started_boot_us >= self._settings.timing.agreed_us:
            supported = min([supported, *map(self._descriptions.tried_protocol, self._others())])
        else:
            return
        if supported > protocol:
            self._ledger.propose(entries.ProtocolVersion(supported), turn)

    def _others(self) -> dict[str, Member]:
        """The other members by node id, including those whose admission is not applied yet."""
        admitted = (entry.member for entry in self._ledger.waiting_entries() if isinstance(entry, entries.MemberPut))
        members = (*self._state.members.values(), *admitted)
        return {member.node_id: member for member in members if member.node_id != self._settings.node_id}

    def _reported(self) -> dict[str, int]:
        """The protocol that each other member last reported, by node id; 0 = unknown."""
        return {
            node_id: self._shared.reported_protocol(node_id) or self._joining.get(node_id, 0)
            for node_id in self._others()
        }

    def _usable(self) -> int:
        own = self._settings.protocol_schema.protocol
        return versions.usable_protocol(self._state.protocol, [own, *self._reported().values()])

    def _supported(self) -> int:
        """Return the highest usable protocol that may be enabled without a request."""
        return min(self._usable(), self._settings.protocol_schema.unasked)

    def _too_old(self, needed: int, wanted: Sequence[Entry], now: Instant) -> list[versions.Reported]:
        """Return the members that block the protocol `needed`, by name.

        An offline machine may be stolen. So it does not block once its removal has begun, and no offline worker blocks
        a rotation of the cluster key.
        """
        reported, is_rotation = self._reported(), _stores(wanted, CLUSTER_KEY)
        found = []
        for member in sorted(self._others().values(), key=lambda member: member.name):
            is_online = self._ring.is_heard(member.node_id, now.boot_us)
            is_exempt = not is_online and (member.leaving or (is_rotation and not member.can_vote))
            if reported[member.node_id] < needed and not is_exempt:
                found.append(versions.Reported(member.name, reported[member.node_id], is_online))
        return found


def _stores(wanted: Sequence[Entry], kind: str) -> bool:
    return any(isinstance(entry, entries.ResourcePut) and entry.resource.kind == kind for entry in wanted)


def _has_parents(wanted: Sequence[Entry]) -> bool:
    return any(isinstance(entry, entries.JobPut) and entry.job.parent_jobs for entry in wanted)


def _older_pause(wanted: Sequence[Entry]) -> list[Entry]:
    """Return a fallback for older agents: the Pause entry in `wanted` without its newest optional field.

    Returns an empty list if `wanted` is not a single Pause entry with such a field.
    """
    match wanted:
        case [entries.Pause(allow_new_jobs=True) as pause]:
            return [replace(pause, allow_new_jobs=False)]
        case [entries.Pause(tag="", until_wall_us=0) as pause] if pause.by:
            return [replace(pause, by="")]
    return []
