"""Raises the protocol of the cluster: when a request needs a later one, or when all members have spoken it for a while.

The second holds only for a protocol that changes what older entries come to, as no request would ever ask for it.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from meshcron.core.catalog.children import CHILDREN_ARE_TOLD
from meshcron.core.ledger.interface import Ledger
from meshcron.core.ledger.voters import log_holders
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.model import Instant
from meshcron.errors import Conflict
from meshcron.formats import entries
from meshcron.formats.entries import Entry


class Upgrades:
    """Knows which protocols the members speak."""

    def __init__(self, shared: Shared) -> None:
        self._settings = shared.settings
        self._state = shared.state
        self._ledger: Ledger = shared.ledger
        self._ring = shared.ring

    def prepare(self, wanted: Sequence[Entry], now: Instant) -> list[Entry]:
        """The wanted entries. Where they need a later protocol, the entry that raises it comes first. Raises Conflict,
        which names the machines to upgrade."""
        needed = max(self._settings.protocol_schema.needs(entry) for entry in wanted)
        if self._has_parents(wanted) and not self._too_old(CHILDREN_ARE_TOLD, now):
            needed = max(needed, CHILDREN_ARE_TOLD)
        if any(isinstance(entry, entries.ResourcePut) and entry.resource.kind == "receiver" for entry in wanted):
            needed = max(needed, self._common(now.boot_us, 0))  # notifications are more exact in later protocols
        if needed <= self._state.protocol:
            return list(wanted)
        too_old = self._too_old(needed, now)
        if (older := _older_pause(wanted)) and (too_old or not self._hears_all(now)):
            return self.prepare(older, now)
        if names := ", ".join(name for name, heard in too_old.items() if heard):
            why = f"this needs a newer version of meshcron on {names}"
            raise Conflict("protocol", why, f"upgrade {names} and start it again; nothing was changed")
        if names := ", ".join(too_old):
            why = f"this needs a newer version of meshcron everywhere, and {names} cannot be asked"
            gone = "where a machine is gone for good: meshcron members rm NAME"
            raise Conflict("protocol", why, f"start {names}, or {gone}; nothing was changed")
        return [entries.ProtocolVersion(needed), *wanted]

    def _hears_all(self, now: Instant) -> bool:
        """Whether all members are online. One that is not may have an older version, which could not return."""
        others = (one.node_id for one in self._state.members.values() if one.node_id != self._settings.node_id)
        return all(self._ring.is_heard(node_id, now.boot_us) for node_id in others)

    def _has_parents(self, wanted: Sequence[Entry]) -> bool:
        """Whether a job is stored that runs after another one. That works in every protocol, but only a later one tells
        the job of its parent. So the cluster speaks that one as soon as all members can."""
        if self._settings.protocol_schema.protocol < CHILDREN_ARE_TOLD or self._state.protocol >= CHILDREN_ARE_TOLD:
            return False
        return any(isinstance(entry, entries.JobPut) and entry.job.parent_jobs for entry in wanted)

    def watch(self, turn: Turn) -> None:
        """Raise the cluster to the highest protocol that all members speak, once each has been heard for long enough.

        An agent of an older release that joins later is refused, so the leader waits for members that are offline.
        """
        now_us, agreed_us = turn.now.boot_us, self._settings.timing.agreed_us
        if self._state.protocol >= self._settings.protocol_schema.unasked or not self._ledger.can_propose(now_us):
            return
        if now_us - self._ring.started_boot_us >= agreed_us:
            common = self._common(now_us, agreed_us)
            if common > self._state.protocol:
                self._ledger.propose(entries.ProtocolVersion(common), turn)

    def _common(self, now_boot_us: int, heard_us: int) -> int:
        """The highest protocol up to `unasked` that all members speak; 0 = one has not been heard for `heard_us`."""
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
        """The names of the members that do not speak a protocol, or that hold the log and cannot be asked, and whether
        each is heard."""
        members = sorted(self._state.members.values(), key=lambda member: member.name)
        holders = log_holders(members, self._ledger.voters, self._ring.failed)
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
    """A pause without its newest optional field, so that it works with older agents too. [] = no such field is left."""
    match wanted:
        case [entries.Pause(allow_new_jobs=True) as pause]:
            return [replace(pause, allow_new_jobs=False)]
        case [entries.Pause(tag="", until_wall_us=0) as pause] if pause.by:
            return [replace(pause, by="")]
    return []
