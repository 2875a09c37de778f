"""Commits which machines sleep during a run, and which agents are stopped during one (LOSSES.md)."""

from __future__ import annotations

from meshcron.core.catalog.state import policy
from meshcron.core.leader.losses import waits_for_stopped_agent
from meshcron.core.leader.placement.availability import Availability
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.model import Instant
from meshcron.formats import entries

MACHINES_MAX = 100
"""The maximum number of machines in each list of one entry. The rest follow a second later."""


class SleepWatch:
    """Proposes `MachinesAsleep`, during one leader term."""

    def __init__(self, shared: Shared, availability: Availability) -> None:
        self._state = shared.state
        self._clock = shared.clock
        self._ledger = shared.ledger
        self._ring = shared.ring
        self._stable_us = shared.settings.timing.stable_us
        self._availability = availability
        self._is_proposed = False

    def watch(self, turn: Turn) -> None:
        """Propose an entry if a machine has become absent, has returned, or has no open execution left."""
        state, now = self._state, turn.now
        if self._is_proposed or not self._ledger.can_propose(now.boot_us):
            return
        cluster_us = self._clock.cluster_us(now)
        heard = self._newly_asleep(cluster_us, now)
        awake = [node_id for node_id in sorted(state.asleep) if self._is_awake(node_id, now)]
        stopped = self._newly_stopped()
        started = [node_id for node_id in sorted(state.stopped) if self._is_started(node_id, now)]
        if heard or awake or stopped or started:
            self._is_proposed = True
            entry = entries.MachinesAsleep(
                cluster_us,
                heard=tuple(heard[:MACHINES_MAX]),
                awake=tuple(awake[:MACHINES_MAX]),
                stopped=tuple(stopped[:MACHINES_MAX]),
                started=tuple(started[:MACHINES_MAX]),
            )
            self._ledger.propose(entry, turn)

    def _newly_asleep(self, cluster_us: int, now: Instant) -> list[tuple[str, int]]:
        """A shorter silence than `stable_us` may be a restart of the agent, or a change of the access point."""
        failed = self._ring.failed.intersection(self._state.open_on).difference(self._state.asleep)
        return [
            (node_id, cluster_us - silent_us)
            for node_id in (sorted(failed & policy.sleepers(self._state)) if failed else ())
            if (silent_us := self._availability.silent_us(node_id, now)) > self._stable_us
        ]

    def _newly_stopped(self) -> list[str]:
        """A stop is committed at once, because the agents that have heard of it may be stopped next."""
        state = self._state
        stopping = set(filter(self._availability.leaves_processes, state.open_on)).difference(state.stopped)
        if not stopping or not state.has_new_rules:
            return []
        executions = (execution for execution in state.open.values() if execution.node_id in stopping)
        return sorted({execution.node_id for execution in executions if waits_for_stopped_agent(state, execution)})

    def _is_awake(self, node_id: str, now: Instant) -> bool:
        return node_id not in self._state.open_on or self._availability.is_heard_in_term(node_id, now)

    def _is_started(self, node_id: str, now: Instant) -> bool:
        is_still_stopping = node_id in self._state.open_on and self._availability.leaves_processes(node_id)
        return self._is_awake(node_id, now) and not is_still_stopping

    def on_entry_applied(self) -> None:
        self._is_proposed = False
