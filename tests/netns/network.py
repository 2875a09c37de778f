"""Machines on one switch, made of network namespaces. The network of the test host is not changed.

Each machine is a namespace with `eth0`. The switch is another namespace, with a bridge and a port per machine. Faults
are nft rules on that bridge. They drop packets from one port to another, so a single direction can be cut.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import threading
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Literal

PREFIX = "mesh-test"


NAMESPACES = Path("/run/netns")

CABLE = "br0"
"""The bridge that machines are plugged into by default."""


Way = tuple[str, str]
"""One direction of a link: (source machine, target machine)."""


def run(*args: str, stdin: str = "") -> None:
    """Run a command with `stdin` on its standard input, and assert that it succeeds."""
    done = subprocess.run(args, input=stdin, capture_output=True, text=True, check=False, timeout=10)
    assert done.returncode == 0, f"{' '.join(args)}: {done.stderr.strip()}"


def why_not() -> str:
    """Why a test network cannot be created; "" if it can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    missing = [tool for tool in ("ip", "nft", "setpriv") if shutil.which(tool) is None]
    if missing:
        return f"there is no {' and no '.join(missing)}"
    probe = Network("trial")
    try:
        probe.start()
        probe.add("one", "10.77.0.1")
        probe.lose(20)
    except AssertionError as why:
        return f"this kernel makes no such network: {why}"
    finally:
        probe.close()
    return ""


def both_ways(*pairs: Way) -> set[Way]:
    """These links in both directions."""
    return {*pairs, *((there, here) for here, there in pairs)}


def between(some: Iterable[str], others: Iterable[str]) -> set[Way]:
    """All links between `some` and `others`, in both directions."""
    far = list(others)
    return both_ways(*((one, other) for one in some for other in far))


class Network:
    """A virtual switch and its machines, which `close` removes. `name` distinguishes the networks of one process."""

    def __init__(self, name: str) -> None:
        self._prefix = f"{PREFIX}-{os.getpid()}-{name}"
        self._machines: list[str] = []
        self._cables: set[str] = set()

    @property
    def _switch(self) -> str:
        return f"{self._prefix}-switch"

    def namespace(self, machine: str) -> str:
        """The name of a machine's network namespace."""
        return f"{self._prefix}-{machine}"

    def inside(self, machine: str) -> tuple[str, ...]:
        """The prefix for a command that runs on a machine, and dies with the test process."""
        return "ip", "netns", "exec", self.namespace(machine), "setpriv", "--pdeathsig", "KILL"

    def start(self) -> None:
        """Create an empty switch, after removing what killed tests left behind."""
        sweep()
        run("ip", "netns", "add", self._switch)
        self._add_cable(CABLE)

    def _add_cable(self, cable: str) -> None:
        # Without a querier on the switch, snooping would forget who listens to mDNS.
        run("ip", "-n", self._switch, "link", "add", cable, "type", "bridge", "mcast_snooping", "0")
        run("ip", "-n", self._switch, "link", "set", cable, "up")
        self._cables.add(cable)

    def add(self, machine: str, address: str) -> None:
        """Add a machine with this address in a /24 network."""
        self.add_bare(machine)
        self.plug(machine, address)

    def add_bare(self, machine: str) -> None:
        """Add a machine without a network card."""
        inside = self.namespace(machine)
        run("ip", "netns", "add", inside)
        self._machines.append(machine)
        run("ip", "-n", inside, "link", "set", "lo", "up")

    def plug(self, machine: str, *addresses: str, card: str = "eth0", cable: str = CABLE) -> None:
        """Give a machine a new network card. Machines on one `cable` reach each other."""
        inside, port = self.namespace(machine), _port(machine, card)
        if cable not in self._cables:
            self._add_cable(cable)
        switch = ("ip", "-n", self._switch, "link")
        run(*switch, "add", port, "type", "veth", "peer", "name", card, "netns", inside)
        run(*switch, "set", port, "master", cable, "up")
        run("ip", "-n", inside, "link", "set", card, "up")
        for address in addresses:
            self.give(machine, address, card)

    def unplug(self, machine: str, card: str = "eth0") -> None:
        """Remove a network card, as when a USB adapter is unplugged."""
        run("ip", "-n", self._switch, "link", "delete", _port(machine, card))

    def set_cable(self, machine: str, state: Literal["up", "down"], card: str = "eth0") -> None:
        """Pull the cable out of a network card, or put it back; the card keeps its addresses."""
        run("ip", "-n", self._switch, "link", "set", _port(machine, card), state)

    def add_docker(self, machine: str) -> None:
        """Add a bridge like Docker's `docker0`, which has the same address on every machine."""
        inside = self.namespace(machine)
        run("ip", "-n", inside, "link", "add", "docker0", "type", "bridge")
        run("ip", "-n", inside, "link", "set", "docker0", "up")
        run("ip", "-n", inside, "address", "add", "172.17.0.1/16", "dev", "docker0")

    def give(self, machine: str, address: str, card: str = "eth0") -> None:
        """Add an address to a card. An IPv6 address is usable at once."""
        args = (f"{address}/64", "nodad") if ":" in address else (f"{address}/24",)
        run("ip", "-n", self.namespace(machine), "address", "add", *args, "dev", card)

    def remove(self, machine: str) -> None:
        """Remove a machine."""
        self._machines.remove(machine)
        run("ip", "netns", "delete", self.namespace(machine))

    def move(self, machine: str, address: str) -> None:
        """Replace the address of a machine."""
        run("ip", "-n", self.namespace(machine), "address", "flush", "dev", "eth0")
        self.give(machine, address)

    def cut(self, ways: Iterable[Way]) -> None:
        """Drop all packets in these directions, and none in the others.

        ARP still passes a one-way cut: without its replies the opposite direction would soon fail, too.
        """
        cut = set(ways)
        one = [f'iifname "p-{a}" oifname "p-{b}" ' for a, b in sorted(cut) if (b, a) in cut]
        half = [f'iifname "p-{a}" oifname "p-{b}" ether type ip ' for a, b in sorted(cut) if (b, a) not in cut]
        self._rules([f"{which}drop" for which in one + half])

    def lose(self, percent: int) -> None:
        """Drop this percentage of all IPv4 packets at random."""
        self._rules([f"ether type ip numgen random mod 100 < {percent} drop"])

    def heal(self) -> None:
        """Remove all faults."""
        self._rules([])

    def _rules(self, rules: list[str]) -> None:
        """Replace the rules atomically, so that no packet sees only some of them."""
        chain = ["type filter hook forward priority 0;", *rules]
        recreate = ["add table bridge faults", "delete table bridge faults", "table bridge faults {", "chain passing {"]
        table = "\n".join([*recreate, *chain, "}", "}", ""])
        run("ip", "netns", "exec", self._switch, "nft", "-f", "-", stdin=table)

    def close(self) -> None:
        """Remove all namespaces of this network, which also removes their interfaces."""
        for name in [*map(self.namespace, self._machines), self._switch]:
            if (NAMESPACES / name).exists():
                run("ip", "netns", "delete", name)
        self._machines.clear()


def _port(machine: str, card: str) -> str:
    """Returns the name of the switch port that a machine's network card is connected to."""
    return f"p-{machine}" if card == "eth0" else f"p-{machine}-{card}"


def sweep() -> None:
    """Remove the namespaces that killed tests left behind."""
    for left in NAMESPACES.glob(f"{PREFIX}-*-*"):
        process = left.name.removeprefix(f"{PREFIX}-").partition("-")[0]
        if not Path("/proc", process).exists():
            run("ip", "netns", "delete", left.name)


def enter(namespace: str) -> None:
    """Move the calling thread into the namespace permanently. Raises OSError."""
    with (NAMESPACES / namespace).open() as handle:
        os.setns(handle, os.CLONE_NEWNET)


def wake_listener(namespace: str, seconds: float) -> socket.socket:
    """A socket that receives the Wake-on-LAN broadcasts in a namespace, with a timeout."""
    with ThreadPoolExecutor(1, initializer=enter, initargs=(namespace,)) as inside:
        listener = inside.submit(socket.socket, socket.AF_INET, socket.SOCK_DGRAM).result()
    listener.bind(("", 9))
    listener.settimeout(seconds)
    return listener


def connection(namespace: str, port: int, seconds: float) -> socket.socket:
    """A connection to a port of the namespace's own loopback. Raises OSError."""
    made: list[socket.socket | OSError] = []

    def enter_and_connect() -> None:
        try:
            enter(namespace)
            made.append(socket.create_connection(("127.0.0.1", port), timeout=seconds))
        except OSError as error:
            made.append(error)

    # Only this thread enters the namespace. A socket stays in the namespace in which it was created.
    thread = threading.Thread(target=enter_and_connect)
    thread.start()
    thread.join()
    if isinstance(made[0], OSError):
        raise made[0]
    return made[0]
