"""Lets a woken machine run its `when_idle` after a job has rebooted it. Any other boot keeps a machine on."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from meshcron.core.leader.waiting.rollouts import rebooting
from meshcron.core.leader.wake import woken
from meshcron.core.shared import Shared
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant
from meshcron.formats.entries import WakeItem
from meshcron.formats.wake import REBOOTING, Wake

HEARTBEAT_US = 10 * SECOND_US
"""How long after the end of a reboot its machine may be silent. The result can arrive before the first heartbeat."""


class JobReboots:
    """Marks the attempt of a woken machine while a job reboots it, so that every leader can continue it afterwards."""

    def __init__(self, shared: Shared) -> None:
        self._state = shared.state
        self._woken = woken.Woken(shared)
        self._ended_boot_us: dict[int, int] = {}
        """When this leader saw that the reboot of a marked machine had ended, by member number."""

    def advance(self, now: Instant) -> Iterator[WakeItem]:
        """Yield the changes of the attempts. Call this once a second."""
        in_progress = rebooting(self._state) if self._state.open_reboots and self._state.wakes.machines else ()
        before, self._ended_boot_us = self._ended_boot_us, {}
        for number, wake in sorted(self._state.wakes.machines.items()):
            node_id, is_marked = self._state.members[number].node_id, REBOOTING in wake.run_ids
            if node_id in in_progress:
                if not is_marked and self._woken.pending_idle(node_id, wake, now):
                    yield WakeItem(replace(wake, run_ids=(*wake.run_ids, REBOOTING)), wake.last_us, ())
            elif is_marked:
                ended_us = self._ended_boot_us[number] = before.get(number, now.boot_us)
                if self._woken.is_online(node_id, now) or now.boot_us - ended_us > HEARTBEAT_US:
                    yield WakeItem(self._after_reboot(node_id, wake, now), wake.last_us, ())

    def _after_reboot(self, node_id: str, wake: Wake, now: Instant) -> Wake:
        """Return an attempt that the new boot has followed. It names no run, because no packet has caused that boot.

        If the machine has not rebooted or not returned, only the mark is removed.
        """
        since_us = self._woken.on_since_us(node_id, now)
        if since_us is None or self._woken.began_after(node_id, wake, now) or not self._woken.is_online(node_id, now):
            return replace(wake, run_ids=tuple(run_id for run_id in wake.run_ids if run_id != REBOOTING))
        return replace(wake, first_us=since_us - woken.POWER_ON_US // 2, run_ids=(), is_over=True)
