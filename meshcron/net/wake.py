"""Wake-on-LAN: finds the interfaces on which this machine can be woken, and sends magic packets to other machines.

A magic packet is six bytes 0xff and then the MAC address 16 times. The network card ignores the headers around it. UDP
port 9 (discard) is the convention.
"""

from __future__ import annotations

import re
import socket
from ipaddress import IPv4Interface
from pathlib import Path
from typing import NamedTuple

import psutil

from meshcron.formats.wake import Interface
from meshcron.net.interfaces import VIRTUAL

DESTINATION = ("255.255.255.255", 9)
"""Linux sends to this address through the interface that has the socket's source address, whatever the routes say."""

DEVICES = Path("/sys/class/net")

PREFIX_MAX = 30
"""A network with a longer prefix has no broadcast address and no neighbors."""

_MAC = re.compile(r"(?!(00:){5}00)([0-9a-f]{2}:){5}[0-9a-f]{2}")


class Link(NamedTuple):
    """An IPv4 address of this machine on a network with broadcasts, and the MAC addresses that listen there."""

    address: IPv4Interface
    macs: tuple[str, ...]

    @property
    def interfaces(self) -> list[Interface]:
        return [Interface(mac, self.address.network) for mac in self.macs]


def own_links() -> list[Link]:
    """Return the Ethernet and Wi-Fi links that are up, without those to containers and VMs. Raises OSError."""
    stats, links = psutil.net_if_stats(), []
    for name, addresses in sorted(psutil.net_if_addrs().items()):
        flags = set(stats[name].flags.split(",")) if name in stats else set()
        if VIRTUAL.match(name) or not flags >= {"up", "broadcast"}:
            continue
        own = [address.address for address in addresses if address.family == psutil.AF_LINK]
        macs = tuple(dict.fromkeys(filter(_MAC.fullmatch, _cards_below(DEVICES / name) or own)))
        ipv4 = (
            IPv4Interface(f"{address.address}/{address.netmask}")
            for address in addresses
            if address.family == socket.AF_INET
        )
        links += [Link(address, macs) for address in ipv4 if macs and address.network.prefixlen <= PREFIX_MAX]
    return links


def _cards_below(device: Path) -> list[str]:
    """Return the MAC addresses of the network cards under a bridge, a bond or a VLAN.

    Such an interface may have an address of its own, to which no card listens while the machine is off.
    """
    macs = []
    for lower in sorted(device.glob("lower_*")):
        if (lower / "device").exists():
            permanent = lower / "bonding_slave" / "perm_hwaddr"  # a bond overwrites the addresses of its cards
            macs.append((permanent if permanent.exists() else lower / "address").read_text(encoding="ascii").strip())
        else:
            macs += _cards_below(lower)
    return macs


def broadcast(mac: str, link: Link) -> None:
    """Send one magic packet through a link. This needs no privileges. Raises OSError."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        sender.bind((str(link.address.ip), 0))
        sender.sendto(b"\xff" * 6 + bytes.fromhex(mac.replace(":", "")) * 16, DESTINATION)
