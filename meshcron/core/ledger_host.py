"""Gives the ledger what it needs from the agent's other components. `LedgerHost` documents the methods."""

from __future__ import annotations

from collections.abc import Sequence

from meshcron.core.joining.handshake import Handshake
from meshcron.core.joining.merging import Merging
from meshcron.core.ledger.interface import Membership
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.model import Instant
from meshcron.formats.messages import Heartbeat


class AgentHost:
    """The agent as its ledger sees it. It is unusable until `attach`, because the components need the ledger first."""

    def attach(self, shared: Shared, handshake: Handshake, merging: Merging) -> None:
        self._settings = shared.settings
        self._state = shared.state
        self._clock = shared.clock
        self._ring = shared.ring
        self._known = shared.known
        self._fencing = shared.runner.fencing
        self._handshake = handshake
        self._merging = merging

    def protocol(self) -> int:
        return self._state.protocol

    def member_count(self) -> int:
        return len(self._state.members)

    def priority_of(self, node_id: str) -> int:
        member = self._state.member_of(node_id)
        return member.priority if member else self._settings.priority

    def mark_cluster_us(self) -> int:
        return self._fencing.mark_cluster_us

    def membership(self) -> Membership:
        state, joined = self._state, self._fencing.cluster
        cluster = state.cluster or joined
        return Membership(
            cluster=cluster,
            fence=self._fencing.fence,
            has_joined=joined == cluster != "",
            is_listed=state.member_of(self._settings.node_id) is not None,
            is_recovering=bool(state.cluster) and state.generation < self._settings.generation,
        )

    def has_cluster_time(self) -> bool:
        return self._clock.running

    def peers(self, now: Instant) -> dict[str, Heartbeat]:
        ring = self._ring
        heard = (one.node_id for one in self._known.roster() if ring.is_heard(one.node_id, now.boot_us))
        return {one: beat for one in heard if not ring.cannot_reach_us(one) and (beat := ring.beat_of(one))}

    def gates(self) -> tuple[tuple[str, int], ...]:
        return self._known.gates()

    def may_lead(self, now: Instant, *, is_current: bool) -> bool:
        return self._handshake.may_lead(now, is_current=is_current)

    def leader_seen(self, cluster: str, leader: str, gates: Sequence[tuple[str, int]], turn: Turn) -> None:
        self._handshake.ledger_seen(cluster, leader, gates, turn)

    def outlived(self, generation: int, turn: Turn) -> None:
        self._merging.outlived(generation, turn)
