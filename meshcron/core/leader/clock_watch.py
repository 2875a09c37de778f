"""Makes the cluster's wall time follow the voters' clocks, and reports the clocks that are wrong."""

from __future__ import annotations

from collections.abc import Iterable

from meshcron.core.clocks import SkewDetector, StepDetector, agreed_wall_us
from meshcron.core.effects import Alarm
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.model import SECOND_US, Instant
from meshcron.formats import entries

STALL_US = SECOND_US // 10
"""How much longer than a heartbeat interval the leader may be idle before that counts as a stall. Also how long it
takes afterwards to read the heartbeats that were queued meanwhile."""


class ClockWatch:
    """Compares the members' wall clocks, during one leader term.

    A heartbeat that was delayed looks like a slow clock. So each heartbeat is used once, and none that may have waited
    for a stalled leader.
    """

    def __init__(self, shared: Shared) -> None:
        self._settings = shared.settings
        self._state = shared.state
        self._clock = shared.clock
        self._ledger = shared.ledger
        self._ring = shared.ring
        self._steps = StepDetector()
        self.skew = SkewDetector()
        self._active_boot_us = 0
        self._fresh_boot_us = 0
        """Heartbeats that arrived until this time were already used, or may be stale."""
        self._disagree = False

    def note_activity(self, now: Instant) -> None:
        """Notice a stall of this agent. Call this for every event."""
        if now.boot_us - self._active_boot_us > self._settings.timing.beat_us + STALL_US:
            self._fresh_boot_us = now.boot_us + STALL_US
        self._active_boot_us = now.boot_us

    def watch(self, turn: Turn) -> bool:
        """Take a reading of the voters' clocks, and follow it. Returns True if a ClockStep entry was proposed."""
        now, voters = turn.now, self._ledger.voters
        self.note_activity(now)
        walls_us = self._walls_us(voters, now)
        if self._ring.is_overloaded(now.boot_us) or not all(self._is_fresh(one, now) for one in walls_us):
            return False
        if self._settings.ledger == "etcd" and 2 * len(walls_us) <= len(voters):
            return False  # the clocks do not disagree; the offline voters are about to be replaced (etcd_voters.py)
        wall_us = agreed_wall_us(walls_us.values(), len(voters))
        self._report(wall_us, turn)
        self._fresh_boot_us = max(self._fresh_boot_us, now.boot_us)
        if wall_us is None:
            self._steps = StepDetector()
            return False
        ours_us, offset_us = self._clock.wall_us(now), self._clock.offset_us
        step_us = self._steps.look(wall_us - ours_us, [one - ours_us for one in walls_us.values()], len(voters))
        if not step_us:
            if not self._steps.is_counting:
                self._clock.slew(now, wall_us)
            return False
        entry = entries.ClockStep(self._clock.cluster_us(now), ours_us + step_us, offset_us, offset_us + step_us)
        self._ledger.propose(entry, turn)
        turn.at_once(Alarm("clock_step", f"the wall clock stepped by {step_us / SECOND_US:+.1f} s"))
        return True

    def _report(self, wall_us: int | None, turn: Turn) -> None:
        """Raise the alarms about wrong clocks. `wall_us` is the time that the voters agree on, if any."""
        if wall_us is None and not self._disagree:
            why = "the voters' clocks do not agree within 2 s; the cluster's time is not adjusted"
            turn.at_once(Alarm("clocks_disagree", why))
        self._disagree = wall_us is None
        if wall_us is None:
            return
        names = {member.node_id: member.name for member in self._state.members.values()}
        walls_us = self._walls_us((one for one in names if self._is_fresh(one, turn.now)), turn.now)
        ahead_us = {node_id: wall - wall_us for node_id, wall in walls_us.items()}
        for node_id in self.skew.look(ahead_us):
            ahead = ahead_us[node_id] / SECOND_US
            text = f"the clock of {names[node_id]!r} is {abs(ahead):.1f} s {'ahead of' if ahead > 0 else 'behind'}"
            turn.at_once(
                Alarm("clock_wrong", f"{text} the voters' median: set it, and check that NTP is running there")
            )

    def _is_fresh(self, node_id: str, now: Instant) -> bool:
        arrived_boot_us = now.boot_us - self._ring.silent_us(node_id, now.boot_us)
        return node_id == self._settings.node_id or arrived_boot_us > self._fresh_boot_us

    def _walls_us(self, node_ids: Iterable[str], now: Instant) -> dict[str, int]:
        """Return the estimated wall clock time of each given agent, by node id. Offline agents are left out."""
        walls: dict[str, int] = {}
        for node_id in node_ids:
            if node_id == self._settings.node_id:
                walls[node_id] = now.wall_us
            elif self._ring.is_heard(node_id, now.boot_us) and (beat := self._ring.beat_of(node_id)):
                walls[node_id] = beat.wall_us + self._ring.silent_us(node_id, now.boot_us)
        return walls
