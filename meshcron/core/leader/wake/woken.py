"""Decides whether a machine is on because a packet has woken it, and so whether its `when_idle` is still to run."""

from __future__ import annotations

from meshcron.core.shared import Shared
from meshcron.domain.constants import MINUTE_US
from meshcron.domain.model import Instant, Member
from meshcron.formats.messages import IdleState
from meshcron.formats.wake import REBOOTING, Wake

POWER_ON_US = 2 * MINUTE_US
"""A machine counts as woken only if it boots or resumes this soon after the first packet. If it starts later, the
packets had no effect, and somebody else has switched it on."""


class Woken:
    """Compares the attempts in the catalog with the heartbeats. Any replica can do that."""

    def __init__(self, shared: Shared) -> None:
        self._own = shared.settings.node_id
        self._state = shared.state
        self._clock = shared.clock
        self._ring = shared.ring
        self._known = shared.known
        self._when_idle = shared.when_idle

    def is_online(self, node_id: str, now: Instant) -> bool:
        return node_id == self._own or self._ring.is_heard(node_id, now.boot_us)

    def on_since_us(self, node_id: str, now: Instant) -> int | None:
        """Return the cluster time of the last boot or resume that a machine has reported; None = it is not known."""
        beat = self._ring.beat_of(node_id)
        if node_id == self._own:
            awake_us = now.boot_us - self._known.awake_boot_us
        elif beat:
            awake_us = beat.awake_us + self._ring.silent_us(node_id, now.boot_us)
        else:
            return None
        return self._clock.cluster_us(now) - awake_us

    def began_after(self, node_id: str, wake: Wake, now: Instant) -> bool:
        """Whether the last boot or resume that a machine has reported came soon after the first packet."""
        since_us = self.on_since_us(node_id, now)
        return since_us is not None and 0 <= since_us - wake.first_us <= POWER_ON_US

    def has_woken(self, member: Member, wake: Wake, now: Instant) -> bool:
        """Whether a machine's last boot or resume followed the first packet. An agent that only returns has neither."""
        return self.is_online(member.node_id, now) and self.began_after(member.node_id, wake, now)

    def pending_idle(self, node_id: str, wake: Wake, now: Instant) -> IdleState | None:
        """Return the settings of a machine that a job has woken, and that has not run its command since."""
        idle = self._idle_state(node_id)
        if wake.is_manual or idle is None or idle.done_us == wake.first_us:
            return None
        return idle if self.began_after(node_id, wake, now) else None

    def why_stays_on(self, node_id: str, now: Instant) -> str:
        """Return why an online machine will not run its `when_idle`, however long it is idle.

        "" = it will, it has no such command, or this agent cannot know.
        """
        if not self._idle_state(node_id) or not self.is_online(node_id, now):
            return ""
        member, since_us = self._state.member_of(node_id), self.on_since_us(node_id, now)
        if member is None or since_us is None:
            return ""
        if member.voter:
            return "it is a voter"
        wake = self._state.wakes.machines.get(member.number)
        if wake and (REBOOTING in wake.run_ids or self.pending_idle(node_id, wake, now)):
            return ""
        if wake and wake.is_manual and since_us <= wake.first_us + POWER_ON_US:
            return '"meshcron wake" keeps it on'
        if wake and self.began_after(node_id, wake, now):
            return "its when_idle command has already run"
        return "it was not switched on by a job"

    def _idle_state(self, node_id: str) -> IdleState | None:
        if node_id == self._own:
            return self._when_idle.state or None
        beat = self._ring.beat_of(node_id)
        return (beat.idle or None) if beat else None
