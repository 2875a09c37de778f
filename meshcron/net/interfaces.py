"""Finds this machine's addresses, for other agents to connect to and for mDNS."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Collection, Sequence
from ipaddress import IPv6Address
from pathlib import Path

import psutil
from msgspec import Struct

from meshcron.net.address import is_address

IPV6_FLAGS_UNUSABLE = 0x01 | 0x08 | 0x20 | 0x40
"""Flags of unusable IPv6 addresses (Linux if_addr.h): temporary, duplicate, deprecated and tentative."""

VIRTUAL = re.compile(r"docker|podman|veth|virbr|lxcbr|lxdbr|vmnet|vboxnet|cni|flannel|cali|br-[0-9a-f]{12}$")
"""Matches the names of container and VM interfaces, whose addresses are the same on many machines."""

IPV6_ADDRESSES = Path("/proc/net/if_inet6")
IPV4_ROUTES = Path("/proc/net/route")

RTMGRP_LINK = 0x1
RTMGRP_IPV4_IFADDR = 0x10
RTMGRP_IPV6_IFADDR = 0x100
"""Netlink multicast groups for interface and address changes; see rtnetlink(7)."""

_NOTICE_BYTES_MAX = 65536


class OwnAddress(Struct, frozen=True):
    """An IP address of this machine, and the network interface that has it."""

    host: str
    interface: int = 0
    """The kernel's interface index, or 0 if no interface has this address. A re-plugged interface gets a new index."""


class AddressMonitor:
    """Receives the kernel's netlink notifications about changed interfaces and addresses.

    Checking for notifications costs a microsecond; listing the addresses costs a millisecond.
    """

    def __init__(self) -> None:
        self._socket: socket.socket | None = None
        try:
            self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK)
            self._socket.bind((0, RTMGRP_LINK | RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR))
        except OSError:  # a sandbox may forbid it, or no descriptor is left
            self.close()

    def came(self) -> bool:
        """Whether an interface or address may have changed since the last call."""
        came = self._socket is None
        while self._socket is not None:
            try:
                self._socket.recv(_NOTICE_BYTES_MAX)
            except BlockingIOError:
                break
            except OSError:  # the socket's buffer has overflowed
                pass
            came = True
        return came

    async def wait(self) -> None:
        """Wait until `came` would return True."""
        if self._socket is None:
            return
        loop, fd, readable = asyncio.get_running_loop(), self._socket.fileno(), asyncio.Event()
        loop.add_reader(fd, readable.set)
        try:
            await readable.wait()
        finally:
            loop.remove_reader(fd)

    def close(self) -> None:
        """Close the netlink socket."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None


def own_addresses(names_or_addresses: Sequence[str] = ()) -> list[OwnAddress]:
    """Return the addresses at which other machines may reach this one, the most likely first.

    If interface names or addresses are given, only those are used, in that order. A given address is kept even if no
    interface has it yet. Raises OSError if the kernel query fails, for example without a free file descriptor.
    """
    interfaces = _addresses_by_interface()
    if not names_or_addresses:
        stats, routed = psutil.net_if_stats(), _interfaces_with_default_route()
        flags = {name: stats[name].flags.split(",") if name in stats else [] for name in interfaces}
        usable = [name for name in interfaces if "up" in flags[name] and "loopback" not in flags[name]]
        usable.sort(key=lambda name: ("running" not in flags[name], name not in routed))
        found = [address for name in usable for address in interfaces[name]]
        virtual = {address for name in interfaces if VIRTUAL.match(name) for address in interfaces[name]}
        return sorted(found, key=lambda address: (address in virtual, ":" in address.host))
    by_host = {address.host: address for some in interfaces.values() for address in some}
    chosen: list[OwnAddress] = []
    for name_or_address in names_or_addresses:
        if name_or_address in interfaces:
            chosen += [address for address in interfaces[name_or_address] if ":" not in address.host]
        elif is_address(name_or_address):
            chosen.append(by_host.get(name_or_address, OwnAddress(name_or_address)))
    return list(dict.fromkeys(chosen))


def interface_addresses(names_or_addresses: Sequence[str]) -> list[str]:
    """Like `own_addresses`, but return only the IP addresses, without duplicates."""
    return list(dict.fromkeys(address.host for address in own_addresses(names_or_addresses)))


def local_addresses() -> frozenset[str]:
    """Return the addresses of all interfaces, including those that the agent does not use."""
    try:
        return frozenset(address.host for some in _addresses_by_interface().values() for address in some)
    except OSError:  # a sandbox may forbid the query
        return frozenset()


def without_shared(hosts: Sequence[str], local: Collection[str]) -> list[str]:
    """Return the addresses of one agent, without those that lead back to this machine, such as that of `docker0`.

    If all of them are `local`, that agent runs on this machine, and all are kept.
    """
    remote = [host for host in hosts if host not in local]
    return remote or list(hosts)


def _addresses_by_interface() -> dict[str, list[OwnAddress]]:
    """Return the stable addresses of each interface, excluding link-local IPv6 addresses, which other machines cannot
    use."""
    numbers = {name: number for number, name in socket.if_nameindex()}
    useless = _unusable_ipv6()
    return {
        name: [
            OwnAddress(address.address, numbers.get(name, 0))
            for address in some
            if address.family in {socket.AF_INET, socket.AF_INET6}
            and "%" not in address.address
            and address.address not in useless
        ]
        for name, some in psutil.net_if_addrs().items()
    }


def _unusable_ipv6() -> frozenset[str]:
    """Return the IPv6 addresses that are temporary or unusable."""
    lines = [line.split() for line in _lines(IPV6_ADDRESSES)]
    return frozenset(
        str(IPv6Address(int(address, 16)))
        for address, _interface, _prefix, _scope, flags, *_name in lines
        if int(flags, 16) & IPV6_FLAGS_UNUSABLE
    )


def _interfaces_with_default_route() -> frozenset[str]:
    """The names of the interfaces with a default route. They most likely lead to the intended network."""
    lines = [line.split() for line in _lines(IPV4_ROUTES)[1:]]
    return frozenset(name for name, destination, *_ in lines if int(destination, 16) == 0)


def _lines(file: Path) -> list[str]:
    """The lines of a file in /proc. Empty if this kernel does not have the file."""
    try:
        return file.read_text(encoding="ascii").splitlines()
    except FileNotFoundError:
        return []
