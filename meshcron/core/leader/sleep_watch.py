"""Commits which machines sleep during a run, and when they were last heard (LOSSES.md, "Sleeping machines")."""

from __future__ import annotations

from meshcron.core.catalog.state import policy
from meshcron.core.leader.placement.availability import Availability
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.formats import entries

MACHINES_MAX = 100
"""The maximum number of machines that one entry reports as asleep, and as awake. The rest follow a second later."""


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
        """Propose an entry if a machine has fallen asleep, has returned, or has no open execution left.

        A shorter silence than `stable_us` may be a restart of the agent, or a change of the access point.
        """
        state, now = self._state, turn.now
        if self._is_proposed or not (state.asleep or self._ring.failed) or not self._ledger.can_propose(now.boot_us):
            return
        cluster_us = self._clock.cluster_us(now)
        failed = self._ring.failed.intersection(state.open_on).difference(state.asleep)
        heard = [
            (node_id, cluster_us - silent_us)
            for node_id in (sorted(failed & policy.sleepers(state)) if failed else ())
            if (silent_us := self._availability.silent_us(node_id, now)) > self._stable_us
        ]
        awake = [
            node_id
            for node_id in sorted(state.asleep)
            if node_id not in state.open_on or self._availability.is_heard_in_term(node_id, now)
        ]
        if heard or awake:
            self._is_proposed = True
            entry = entries.MachinesAsleep(cluster_us, tuple(heard[:MACHINES_MAX]), tuple(awake[:MACHINES_MAX]))
            self._ledger.propose(entry, turn)

    def on_entry_applied(self) -> None:
        self._is_proposed = False
