"""Drives the real `Fallback` in virtual time, as net/transport.py and runtime/peers/mesh.py do with sockets.

Only clusters with `undiallable` pairs use it. A firewall blocks all ports of a machine or none, and an opened port is
noticed at once.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from msgspec.structs import replace

from meshcron.core import events
from meshcron.core.timing import MS, SLOW
from meshcron.domain.constants import SECOND_US
from meshcron.formats.messages import AnyHeartbeat, HeartbeatWanted, Message
from meshcron.net.fallback import Fallback
from meshcron.net.sockets import curve

if TYPE_CHECKING:
    from tests.simulation.host import Host


def route_of(host: Host) -> bytes:
    """The routing ID of the connections that a host's current process makes."""
    return f"{host.number} {host.incarnation}".encode()


class Fallbacks:
    """The fallback agreements of one agent process, by node id."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._world = world = host.world
        timeouts = curve.SLOW if world.timing.lease_us >= SLOW.lease_us else curve.LAN
        self._silence_us = (timeouts.ping_ms + timeouts.silence_ms) * MS
        self._agreements = defaultdict[str, Fallback](lambda: Fallback(lambda: world.now_us / SECOND_US, timeouts))
        self._cut_since_us: dict[Host, int] = {}
        self._indirect = frozenset[str]()

    @property
    def _dialled(self) -> frozenset[str]:
        return self._host.connected.dial if self._host.connected else frozenset()

    def dials(self, peer: Host) -> bool:
        """Whether this agent has its own connection to a peer. A cut closes it only after a timeout."""
        host, now_us = self._host, self._world.now_us
        if peer.node_id not in self._dialled or not peer.is_up or host.node_id not in peer.connections.known:
            return False
        return host.connections.reaches(peer) and now_us - self._cut_since_us.get(peer, now_us) < self._silence_us

    def _dialled_host(self, node_id: str) -> Host | None:
        return next((one for one in self._world.hosts if one.node_id == node_id and self.dials(one)), None)

    def is_active(self, node_id: str) -> bool:
        return node_id in self._agreements and self._agreements[node_id].is_active

    def _route(self, node_id: str) -> bytes:
        return self._agreements[node_id].route if node_id in self._agreements else b""

    def subscribers(self, topic: str) -> list[str]:
        """Return the peers that get a copy of what this agent publishes under a topic."""
        return [node_id for node_id, agreement in self._agreements.items() if agreement.wants(topic)]

    def receiver(self, node_id: str) -> Host | None:
        """Return the machine that the next message for a peer goes to, or None if the message is dropped."""
        if peer := self._dialled_host(node_id):
            return peer
        route = self._route(node_id)
        if not route or not self._agreements[node_id].credit:
            return None
        self._agreements[node_id].credit -= 1
        peer = self._world.hosts[int(route.split()[0])]
        return peer if route == route_of(peer) and peer.fallbacks.dials(self._host) else None

    def closed(self, node_id: str, route: bytes) -> None:
        """Notice that a peer's kernel has closed a connection. After a power failure the agreement must expire."""
        if self._route(node_id) == route:
            self._agreements[node_id].on_disconnected()

    def completed(self, beat: AnyHeartbeat) -> AnyHeartbeat:
        """Renew the agreements, and add the missing connections to this agent's heartbeat."""
        host, world = self._host, self._world
        cut = (one for one in world.hosts if world.is_cut(host, one) or world.is_cut(one, host))
        self._cut_since_us = {one: self._cut_since_us.get(one, world.now_us) for one in cut}
        for node_id in self._agreements.keys() - host.connections.known.keys():
            del self._agreements[node_id]
        for node_id in self._agreements:
            self._renew(node_id)
        direct = {one.node_id for one in world.hosts if self.dials(one)}
        indirect = frozenset(one for one in self._agreements if self._route(one)) - direct
        if indirect != self._indirect:
            self._indirect = indirect
            host.later(0, lambda: host.give(events.IndirectChanged(indirect)))
        lacking = sorted(self._dialled - direct)
        unreached = tuple(one for one in lacking if one not in indirect)
        return replace(beat, unreached=unreached, unsubscribed=tuple(one for one in lacking if not self.is_active(one)))

    def heard(self, sender: str, message: Message) -> None:
        """Note whether a peer's heartbeat says that it cannot send to this agent."""
        if not isinstance(message, AnyHeartbeat) or self._host.paused_until_us:
            return
        misses_us = self._host.node_id in message.unreached
        if misses_us or sender in self._agreements:
            self._agreements[sender].on_heartbeat(misses_us=misses_us)
            self._renew(sender)

    def _renew(self, node_id: str) -> None:
        host = self._host
        is_direct = self._dialled_host(node_id) is not None
        is_lacking = not is_direct and bool(self._route(node_id)) and node_id in self._dialled
        if not self._agreements[node_id].renew(is_lacking=is_lacking):
            return
        peer = self.receiver(node_id)
        if peer is None:
            return
        request = HeartbeatWanted(host.topics if is_lacking else (), is_lacking)
        ends = route_of(host), route_of(peer)

        def arrive() -> None:
            if ends == (route_of(host), route_of(peer)):
                peer.fallbacks.renewed(host.node_id, request, route_of(host) if is_direct else b"")

        self._world.transport.transmit(host, peer, request, arrive)

    def renewed(self, sender: str, request: HeartbeatWanted, route: bytes) -> None:
        """Receive a peer's renewal. A frozen agent misses it."""
        if sender in self._host.connections.known and not self._host.paused_until_us:
            self._agreements[sender].on_renewal(request, route)
            self._renew(sender)
