"""This machine's part in Wake-on-LAN: it reports its MAC addresses and its resumes, and wakes its neighbors."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from ipaddress import ip_address

import structlog

from meshcron.domain.constants import SECOND_US
from meshcron.formats.messages import WakeUp
from meshcron.formats.wake import interfaces_of, interfaces_text
from meshcron.net.address import is_address
from meshcron.net.interfaces import AddressMonitor
from meshcron.net.wake import Link, broadcast, own_links
from meshcron.runtime.peers.own_addresses import LOOK_SECONDS
from meshcron.runtime.processes.host.table import process_stat
from meshcron.runtime.tasks import next_check

SUSPEND_MIN_SECONDS = 1.0
"""A shorter suspend is ignored, because the two clocks are not read at the same instant. No packet ends one so soon."""

log = structlog.get_logger("meshcron")


def booted_boot_us() -> int:
    """Return when this machine booted, by the boot clock. In a container that is the start of process 1."""
    first = process_stat(1)
    return first.start * SECOND_US // os.sysconf("SC_CLK_TCK") if first else 0


def _suspended_seconds() -> float:
    """Return how long this machine has been suspended since its boot. Only the first of these clocks counts that."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) - time.monotonic()


class WakeOnLan:
    """An agent that listens only on loopback takes no part: it reports no interface and sends no packet."""

    def __init__(self, bind: str) -> None:
        self._is_enabled = not (is_address(bind) and ip_address(bind).is_loopback)
        self._suspended_seconds = _suspended_seconds()
        self._reported = ""

    def has_resumed(self) -> bool:
        """Whether this machine has been suspended since the last call."""
        before, self._suspended_seconds = self._suspended_seconds, _suspended_seconds()
        return self._suspended_seconds - before >= SUSPEND_MIN_SECONDS

    def report(self, changed: Callable[[str], None]) -> bool:
        """Call `changed` with the new value of MAC_TAG, if there is one. Returns False if the interfaces are unknown.

        A machine without any link keeps its last value, because it may be about to sleep.
        """
        try:
            text = interfaces_text(interface for link in self._links() for interface in link.interfaces)
        except OSError:  # out of file descriptors, or an interface has just disappeared
            return False
        if text and text != self._reported:
            self._reported = text
            changed(text)
        return True

    async def watch(self, changed: Callable[[str], None]) -> None:
        """Keep reporting changes of the interfaces."""
        if not self._is_enabled:
            return
        monitor, is_known = AddressMonitor(), False
        try:
            while True:
                if is_known:
                    await monitor.wait()
                await next_check(LOOK_SECONDS)  # limits the rate during a burst of changes
                if monitor.came() or not is_known:
                    is_known = self.report(changed)
        finally:
            monitor.close()

    def send(self, request: WakeUp) -> None:
        """Broadcast a magic packet on each network that this machine shares with the one to wake."""
        try:
            links = self._links()
        except OSError as error:
            log.warning("cannot send a Wake-on-LAN packet", machine=request.name, why=str(error))
            return
        for mac, network in interfaces_of(request.interfaces):
            for link in (link for link in links if link.address.network.overlaps(network)):
                details = {"machine": request.name, "mac": mac, "source": str(link.address)}
                try:
                    broadcast(mac, link)
                except OSError as error:
                    log.warning("cannot send a Wake-on-LAN packet", **details, why=str(error))
                else:
                    log.info("sent a Wake-on-LAN packet", **details)

    def _links(self) -> list[Link]:
        return own_links() if self._is_enabled else []
