"""Gives the ledger what it needs from the agent's other components. `LedgerHost` documents the methods."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from meshcron.core.catalog.state.state import State
from meshcron.core.clocks import ClusterClock
from meshcron.core.joining.handshake import Handshake
from meshcron.core.joining.merging import Merging
from meshcron.core.ledger.interface import Membership
from meshcron.core.members.members import KnownMembers
from meshcron.core.members.ring import Ring
from meshcron.core.runner.fencing import FenceState
from meshcron.core.settings import Settings
from meshcron.core.turn import Turn
from meshcron.domain.model import Instant
from meshcron.formats.messages import Heartbeat


class AgentHost:
    """The agent as its ledger sees it."""

    def __init__(
        self,
        settings: Settings,
        state: State,
        clock: ClusterClock,
        ring: Ring,
        fencing: FenceState,
        *,
        known: Callable[[], KnownMembers],
        handshake: Callable[[], Handshake],
        merging: Callable[[], Merging],
    ) -> None:
        """The last three are functions, because these components need the ledger. It calls them only for an event."""
        self._settings = settings
        self._state = state
        self._clock = clock
        self._ring = ring
        self._fencing = fencing
        self._known = known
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
        heard = (member.node_id for member in self._known().roster() if ring.is_heard(member.node_id, now.boot_us))
        return {
            node_id: replace(beat, wall_us=beat.wall_us + ring.silent_us(node_id, now.boot_us))
            for node_id in heard
            if not ring.cannot_reach_us(node_id) and (beat := ring.beat_of(node_id))
        }

    def gates(self) -> tuple[tuple[str, int], ...]:
        return self._known().gates()

    def check_may_lead(self, now: Instant, *, is_current: bool) -> bool:
        return self._handshake().check_may_lead(now, is_current=is_current)

    def on_leader_seen(self, cluster: str, leader: str, gates: Sequence[tuple[str, int]], turn: Turn) -> None:
        self._handshake().on_etcd_reading(cluster, leader, gates, turn)

    def on_cluster_recovered(self, generation: int, turn: Turn) -> None:
        self._merging().on_cluster_recovered(generation, turn)
