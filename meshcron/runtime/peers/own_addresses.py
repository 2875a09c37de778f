"""Tracks the addresses at which others reach this machine, and keeps the mDNS announcement up to date."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

import structlog

from meshcron.formats.messages import ADDRESSES_MAX
from meshcron.net.interfaces import AddressNotices, OwnAddress, own_addresses
from meshcron.runtime.tasks import next_look

IPV4 = "0.0.0.0"
EVERYWHERE = "::"
"""The values of `bind` for all IPv4 addresses, and for all IPv4 and IPv6 addresses."""

LOOPBACK = "127.0.0.1"

LOOK_SECONDS = 1.0
"""How often the agent checks for the kernel's notices of a change. A check takes a microsecond."""

log = structlog.get_logger("meshcron")


class Announcer(Protocol):
    """What is needed of mDNS."""

    async def move(self, addresses: Sequence[str], *, anew: bool = False) -> None: ...


class OwnAddresses:
    """The addresses of this machine on which the agent listens."""

    def __init__(self, *, bind: str, advertise: str, mdns_interfaces: Sequence[str]) -> None:
        """The arguments come from the configuration."""
        bound = () if bind in {IPV4, EVERYWHERE} else (bind,)
        self._ipv4_only = bind == IPV4
        self._wanted = tuple(mdns_interfaces) or bound
        self._told = (advertise,) if advertise else bound
        self._notices = AddressNotices()
        self._stale = False
        self._found: list[OwnAddress] = []
        self._look()

    @property
    def announced(self) -> list[str]:
        """The addresses that mDNS announces. It also uses their interfaces."""
        return list(dict.fromkeys(one.host for one in self._found))

    @property
    def hosts(self) -> tuple[str, ...]:
        """Where other agents may dial this one, the likeliest address first."""
        return self._told or tuple(self.announced[:ADDRESSES_MAX]) or (LOOPBACK,)

    async def watch(self, moved: Callable[[], None], announcer: Announcer | None) -> None:
        """Keep watching the addresses: call `moved` when `hosts` changes, and move mDNS to the new addresses."""
        while True:
            await next_look(LOOK_SECONDS)
            before, hosts = self._found, self.hosts
            if self._notices.came() or self._stale:
                self._look()
            if self.hosts != hosts:
                log.info("this machine has other addresses", before=hosts, now=self.hosts)
                moved()
            if announcer is not None and self._found:
                # A card that was plugged in again has its old address, and mDNS must join its group there again.
                await announcer.move(self.announced, anew=self._found != before)

    def _look(self) -> None:
        """Read the addresses again. The first one may appear only after the agent's start.

        If there is none, keep the last ones: the cable is out, so no peer could be told anyway.
        """
        try:
            found = own_addresses(self._wanted)
        except OSError as error:  # no descriptor is left to ask with
            if not self._stale:
                log.warning("cannot ask for the addresses of this machine", why=str(error))
            self._stale = True
            return
        self._stale = False
        self._found = [one for one in found if not (self._ipv4_only and ":" in one.host)] or self._found

    def close(self) -> None:
        """Stop watching."""
        self._notices.close()
