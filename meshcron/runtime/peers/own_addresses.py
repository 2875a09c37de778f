"""Tracks the addresses at which other machines reach this one, and keeps the mDNS announcement up to date."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

import structlog

from meshcron.formats.messages import ADDRESSES_MAX
from meshcron.net.interfaces import AddressMonitor, OwnAddress, own_addresses
from meshcron.net.sockets.listener import EVERYWHERE
from meshcron.runtime.tasks import next_check

IPV4 = "0.0.0.0"
"""The value of `bind` for all IPv4 addresses."""

LOOPBACK = "127.0.0.1"

LOOK_SECONDS = 1.0
"""How often the agent checks for netlink notifications of an address change. A check takes a microsecond."""

log = structlog.get_logger("meshcron")


class Announcer(Protocol):
    """The part of mDNS discovery that is restarted when the addresses change."""

    async def move(self, addresses: Sequence[str], *, force: bool = False) -> None: ...


class OwnAddresses:
    """Tracks the IP addresses of this machine on which the agent listens."""

    def __init__(self, *, bind: str, advertise: str, mdns_interfaces: Sequence[str]) -> None:
        bound = () if bind in {IPV4, EVERYWHERE} else (bind,)
        self._ipv4_only = bind == IPV4
        self._wanted = tuple(mdns_interfaces) or bound
        self._configured = (advertise,) if advertise else bound
        self._notices = AddressMonitor()
        self._stale = False
        self._found: list[OwnAddress] = []
        self._look()

    @property
    def announced(self) -> list[str]:
        """The addresses to announce by mDNS. They also select the interfaces that mDNS uses."""
        return list(dict.fromkeys(address.host for address in self._found))

    @property
    def hosts(self) -> tuple[str, ...]:
        """The addresses at which other agents can connect to this one, the most likely first."""
        return self._configured or tuple(self.announced[:ADDRESSES_MAX]) or (LOOPBACK,)

    async def watch(self, moved: Callable[[], None], announcer: Announcer | None) -> None:
        """Keep watching the addresses: call `moved` when `hosts` changes, and move mDNS to the new addresses."""
        while True:
            await next_check(LOOK_SECONDS)
            before, hosts = self._found, self.hosts
            if self._notices.came() or self._stale:
                self._look()
            if self.hosts != hosts:
                log.info("the addresses of this machine have changed", before=hosts, now=self.hosts)
                moved()
            if announcer is not None and self._found:
                # A re-plugged interface has its old address, but mDNS must rejoin its multicast group.
                await announcer.move(self.announced, force=self._found != before)

    def _look(self) -> None:
        """Read this machine's addresses again. A machine may get its first address only after the agent has started.

        If there are none now, keep the previous ones: the network is down, so no peer could be notified anyway.
        """
        try:
            found = own_addresses(self._wanted)
        except OSError as error:  # out of file descriptors
            if not self._stale:
                log.warning("cannot list the addresses of this machine", why=str(error))
            self._stale = True
            return
        self._stale = False
        self._found = [address for address in found if not (self._ipv4_only and ":" in address.host)] or self._found

    def close(self) -> None:
        """Close the netlink socket."""
        self._notices.close()
