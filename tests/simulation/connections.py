"""Decides which machines a simulated agent can connect to, from the addresses that it knows."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct

from meshcron.core.members.places import hosts_of
from meshcron.formats.messages import MemberInfo

if TYPE_CHECKING:
    from tests.simulation.host import Host


class Line(Struct, frozen=True):
    """A connection from one machine to another, or a failed attempt at one."""

    info: MemberInfo | None
    """What the dialling agent knows about the other agent's addresses."""
    ports: tuple[int, int, int]
    rewired: int
    host: str
    """The address that works; "" = none does."""


class Connections:
    """The connections of one agent process. They end with the process."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._world = host.world
        self.known: dict[str, MemberInfo] = {}
        """The members that the agent accepts, with their addresses as it knows them."""
        self.lines: dict[Host, Line] = {}
        """The agent's connections to other machines."""

    def reaches(self, peer: Host) -> bool:
        """Whether this host is connected to a peer, or can connect at a known address. A working connection is kept
        even if the peer announces other addresses (net/sockets/dial.py)."""
        world = self._world
        if peer.is_copy and self._has_line_to_original(peer):
            return False
        info = self.known.get(peer.node_id)
        line = self.lines.get(peer)
        if line is not None and line.info is info and line.ports == peer.ports and line.rewired == world.rewired:
            return bool(line.host)
        same = line is not None and line.info is not None and line.info.node_id == peer.node_id
        host = line.host if line is not None and same and line.ports == peer.ports else ""
        if info is None or info.endpoint is None:
            host = ""
        elif not host or world.machine_at(self._host, host) is not peer:
            right = (info.endpoint.gate_port, info.endpoint.mesh_port, info.endpoint.pub_port) == peer.ports
            hosts = hosts_of(info) if right else ()
            host = next((one for one in hosts if world.machine_at(self._host, one) is peer), "")
        self.lines[peer] = Line(info, peer.ports, world.rewired, host)
        return bool(host)

    def _has_line_to_original(self, copied: Host) -> bool:
        """An agent has one connection for each node id, even if another of the known addresses leads to a copy."""
        originals = (one for one in self._world.hosts if one.node_id == copied.node_id and not one.is_copy)
        return any(one is not self._host and one.is_up and self.reaches(one) for one in originals)
