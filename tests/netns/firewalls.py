"""Machines that accept no connections: behind their own firewall, or behind a router with NAT."""

from __future__ import annotations

import json
import subprocess

from tests.netns.machines import Lan, Machine
from tests.netns.network import run

DEFAULT_DENY = """
table inet firewall {
    counter attempts {}
    chain input {
        type filter hook input priority 0; policy drop;
        iif lo accept
        ct state established,related accept
        meta l4proto ipv6-icmp accept
        ip daddr 224.0.0.251 udp dport 5353 accept
        ip6 daddr ff02::fb udp dport 5353 accept
        tcp flags == syn counter name attempts
    }
}
"""
"""Like ufw by default, this admits replies, IPv6 neighbor discovery and multicast DNS."""

MASQUERADE = """
table ip router {
    chain postrouting {
        type nat hook postrouting priority 100;
        oifname "eth0" masquerade
    }
}
"""

GATEWAY = "192.168.50.1"
PRIVATE_ADDRESS = "192.168.50.2"


def add_closed(lan: Lan, name: str, address: str) -> Machine:
    """Add a machine with the cluster key and a default-deny firewall, without starting its agent."""
    machine = lan.add(name, address, lan.key)
    run(*lan.network.inside(name), "nft", "-f", "-", stdin=DEFAULT_DENY)
    return machine


def open_ports(lan: Lan, machine: Machine) -> None:
    """Remove the firewall of a closed machine."""
    run(*lan.network.inside(machine.name), "nft", "delete table inet firewall")


def dropped_syns(lan: Lan, machine: Machine) -> int:
    """The number of TCP SYN packets that the firewall of a closed machine has dropped."""
    command = [*lan.network.inside(machine.name), "nft", "--json", "list counter inet firewall attempts"]
    listed = json.loads(subprocess.check_output(command))
    return int(listed["nftables"][-1]["counter"]["packets"])


def add_behind_nat(lan: Lan, name: str, router_address: str) -> Machine:
    """Add a router, and behind it a machine without a key, whose agent is not started. No multicast passes."""
    network = lan.network
    router = f"r-{name}"
    network.add(router, router_address)
    network.plug(router, GATEWAY, card="eth1", cable=router)
    run(*network.inside(router), "tee", "/proc/sys/net/ipv4/ip_forward", stdin="1")
    run(*network.inside(router), "nft", "-f", "-", stdin=MASQUERADE)
    machine = lan.add_bare(name, key="")
    network.plug(name, PRIVATE_ADDRESS, cable=router)
    run(*network.inside(name), "ip", "route", "add", "default", "via", GATEWAY)
    return machine
