"""Raises the cluster's protocol version: when a request needs it, or when all members have supported it for a while.

The second, automatic way is only for versions that change the effect of existing log entries. No request needs such a
version, so it would otherwise never be used.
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

    def prepare(self, wanted: Sequence[Entry], now: Instant) -> list[Entry]:
        """Return the entries to propose, preceded by a ProtocolVersion entry if they need a newer protocol.

        Raises Conflict, which lists the machines to upgrade, if the cluster cannot use that protocol yet.
        """
        needed = max(self._settings.protocol_schema.needs(entry) for entry in wanted)
        if self._has_parents(wanted) and not self._too_old(Change.PARENT_VARIABLES, now):
            needed = max(needed, Change.PARENT_VARIABLES)
        if any(isinstance(entry, entries.ResourcePut) and entry.resource.kind == "receiver" for entry in wanted):
            needed = max(needed, self._common(now.boot_us, 0))  # later protocols notify more accurately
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
        others = (one.node_id for one in self._state.members.values() if one.node_id != self._settings.node_id)
        return all(self._ring.is_heard(node_id, now.boot_us) for node_id in others)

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
        """Raise the cluster to the highest protocol that all members support, once all have been online for long
        enough.

        An older agent cannot rejoin afterwards, so the leader waits for members that are offline.
        """
        now_us, agreed_us = turn.now.boot_us, self._settings.timing.agreed_us
        if self._state.protocol >= self._settings.protocol_schema.unasked or not self._ledger.can_propose(now_us):
            return
        if now_us - self._ring.started_boot_us >= agreed_us:
            common = self._common(now_us, agreed_us)
            if common > self._state.protocol:
                self._ledger.propose(entries.ProtocolVersion(common), turn)

    def _common(self, now_boot_us: int, heard_us: int) -> int:
        """Return the highest protocol version that all members support and that may be enabled automatically.

        Returns 0 if a member is offline, or has been online for less than `heard_us`.
        """
        common = self._settings.protocol_schema.unasked
        for member in self._state.members.values():
            if member.node_id != self._settings.node_id:
                beat = self._ring.beat_of(member.node_id)
                is_heard = self._ring.is_heard(member.node_id, now_boot_us)
                if beat is None or not is_heard or self._ring.stable_us(member.node_id, now_boot_us) < heard_us:
                    return 0
                common = min(common, beat.profile.protocol)
        return common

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
