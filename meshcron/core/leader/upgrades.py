"""Raises the cluster's protocol version: when a request needs it, with the first job, or after an upgrade.

The last two ways are for versions that change the effect of existing log entries. No request needs such a version, so
it would otherwise never be used.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from meshcron.core.ledger.interface import Ledger
from meshcron.core.ledger.voters import log_holders
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.model import Instant
from meshcron.errors import Conflict
from meshcron.formats import entries
from meshcron.formats.entries import Entry
from meshcron.formats.protocol import Change


class Upgrades:
    """Decides when to raise the cluster's protocol version, based on the versions that the members support."""

    def __init__(self, shared: Shared) -> None:
        self._settings = shared.settings
        self._state = shared.state
        self._ledger: Ledger = shared.ledger
        self._ring = shared.ring
        self._descriptions = shared.descriptions
        self._is_new = False
        """True if the first job was stored while a member's version was unknown. The cluster then needs no trial."""

    def prepare(self, wanted: Sequence[Entry], now: Instant) -> list[Entry]:
        """Return the entries to propose, preceded by a ProtocolVersion entry if they need a newer protocol.

        Raises Conflict, which lists the machines to upgrade, if the cluster cannot use that protocol yet.
        """
        needed = max(self._settings.protocol_schema.needs(entry) for entry in wanted)
        if self._has_parents(wanted) and not self._too_old(Change.PARENT_VARIABLES, now):
            needed = max(needed, Change.PARENT_VARIABLES)
        stores_receiver = any(
            isinstance(one, entries.ResourcePut) and one.resource.kind == "receiver" for one in wanted
        )
        if stores_receiver and self._hears_all(now):
            needed = max(needed, min(self._supported(), Change.WHOLE_RUNS))  # that protocol notifies more accurately
        if not self._state.jobs and any(isinstance(entry, entries.JobPut) for entry in wanted):
            supported = self._supported()
            self._is_new = not supported
            if supported >= needed and supported > self._state.protocol:
                upgrade = entries.ProtocolVersion(supported)  # an earlier job of the same batch may have proposed it
                is_spare = needed <= self._state.protocol and upgrade in self._ledger.waiting_entries()
                return list(wanted) if is_spare else [upgrade, *wanted]
        if needed <= self._state.protocol:
            return list(wanted)
        too_old = self._too_old(needed, now)
        if (older := _older_pause(wanted)) and (too_old or not self._hears_all(now)):
            return self.prepare(older, now)
        if names := ", ".join(name for name, heard in too_old.items() if heard):
            why = f"this needs a newer version of meshcron on {names}"
            raise Conflict("protocol", why, f"upgrade {names} and restart it; nothing was changed")
        if names := ", ".join(too_old):
            why = f"this needs a newer version of meshcron everywhere, and {names} cannot be reached"
            gone = "if a machine is permanently gone: meshcron members rm NAME"
            raise Conflict("protocol", why, f"start {names}, or {gone}; nothing was changed")
        return [entries.ProtocolVersion(needed), *wanted]

    def _hears_all(self, now: Instant) -> bool:
        """Whether all members are online. An offline member may run an older version, and could not rejoin after an
        upgrade."""
        return all(self._ring.is_heard(node_id, now.boot_us) for node_id in self._others())

    def _has_parents(self, wanted: Sequence[Entry]) -> bool:
        """Whether the log entries `wanted` store a job with a parent that needs an upgrade for MESHCRON_PARENT*.

        Such a job also works without these variables, so the protocol is upgraded only if all members support it.
        """
        if (
            self._settings.protocol_schema.protocol < Change.PARENT_VARIABLES
            or self._state.protocol >= Change.PARENT_VARIABLES
        ):
            return False
        return any(isinstance(entry, entries.JobPut) and entry.job.parent_jobs for entry in wanted)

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
        if self._is_new and supported:
            self._is_new = False
        elif now_us - self._ring.started_boot_us >= self._settings.timing.agreed_us:
            supported = min([supported, *map(self._descriptions.tried_protocol, self._others())])
        else:
            return
        if supported > protocol:
            self._ledger.propose(entries.ProtocolVersion(supported), turn)

    def _others(self) -> list[str]:
        """The node ids of the other members, including those whose admission is not applied yet."""
        admitted = (one.member for one in self._ledger.waiting_entries() if isinstance(one, entries.MemberPut))
        members = (*self._state.members.values(), *admitted)
        return [one.node_id for one in members if one.node_id != self._settings.node_id]

    def _supported(self) -> int:
        """Return the highest protocol that may be enabled automatically, and that each member supported when it was
        last online. Returns 0 if a member's version is unknown."""
        supported = self._settings.protocol_schema.unasked
        for node_id in self._others():
            beat = self._ring.beat_of(node_id)
            reported = beat.profile if beat else self._descriptions.of(node_id)
            supported = min(supported, reported.protocol if reported else 0)
        return supported

    def _too_old(self, needed: int, now: Instant) -> dict[str, bool]:
        """Return the members that block an upgrade to protocol `needed`, as a mapping from name to whether it is
        online.

        These are online members with an older version, and offline replicas, whose version is unknown.
        """
        members = sorted(self._state.members.values(), key=lambda member: member.name)
        holders = log_holders(members, self._ledger.voters, self._ring.long_failed)
        found: dict[str, bool] = {}
        for member in members:
            if member.node_id == self._settings.node_id:
                continue
            beat = self._ring.beat_of(member.node_id)
            if beat is not None and self._ring.is_heard(member.node_id, now.boot_us):
                if beat.profile.protocol < needed:
                    found[member.name] = True
            elif member.node_id in holders:
                found[member.name] = False
        return found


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
