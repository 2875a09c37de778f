"""Transports on 127.0.0.1 that record the messages they receive, and helpers that wait for a condition."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from typing import Any, get_origin, get_type_hints

import zmq
from msgspec import Struct
from msgspec.structs import fields

from meshcron.formats.ledger_messages import Append, Fence
from meshcron.formats.messages import Heartbeat, Message, Run
from meshcron.net.keys import CurvePair, new_curve_pair
from meshcron.net.sockets.curve import DOMAIN, LAN, SocketTimeouts
from meshcron.net.transport import Peer, Transport

HOST = "127.0.0.1"
CLUSTER = "c" * 32
DEADLINE_SECONDS = 20.0


async def until(condition: Callable[[], Any], seconds: float = DEADLINE_SECONDS) -> float:
    """Poll a condition every millisecond, and return the seconds until it was true. Fails after `seconds`."""
    began = time.monotonic()
    while not condition():
        assert time.monotonic() < began + seconds, "waited in vain"
        await asyncio.sleep(0.001)
    return time.monotonic() - began


def sample[S: Struct](kind: type[S], **given: Any) -> S:
    """A struct with the given fields. All other required fields get empty values."""
    hints = get_type_hints(kind)
    needed = [field.name for field in fields(kind) if field.required and field.name not in given]
    return kind(**given, **{name: empty(hints[name]) for name in needed})


def empty(hint: Any) -> Any:
    """The smallest value of a type."""
    if isinstance(hint, type) and issubclass(hint, Struct):
        return sample(hint)
    return (get_origin(hint) or hint)()


def run(term: int = 1) -> Run:
    return sample(Run, fence=Fence(0, term))


def append(payload: bytes = b"x" * 300) -> Append:
    return sample(Append, payload=(payload,))


def heartbeat() -> Heartbeat:
    return sample(Heartbeat)


def inspected(context: zmq.Context[zmq.Socket[bytes]]) -> list[int]:
    """Check that each network socket of a context has CURVE, an enforced ZAP domain and every limit, and that all other
    sockets are inproc. Returns the types of the network sockets."""
    found: list[int] = []
    for each in context._sockets:
        if each.type in {zmq.PAIR, zmq.REP}:
            assert each.getsockopt_string(zmq.LAST_ENDPOINT).startswith("inproc://")
            continue
        found.append(each.type)
        assert each.getsockopt(zmq.MECHANISM) == zmq.CURVE
        assert each.getsockopt(zmq.CURVE_SERVER) == (each.type in {zmq.ROUTER, zmq.PUB})
        assert each.getsockopt(zmq.ZAP_DOMAIN).rstrip(b"\0") == DOMAIN
        assert each.getsockopt(zmq.ZAP_ENFORCE_DOMAIN) == 1
        assert each.getsockopt(zmq.MAXMSGSIZE) == 1024 * 1024
        assert each.getsockopt(zmq.HANDSHAKE_IVL) == 2000
        if not each.getsockopt(zmq.CURVE_SERVER):  # the dialling side pings, and sets the other side's timeout
            beats = (zmq.HEARTBEAT_IVL, zmq.HEARTBEAT_TIMEOUT, zmq.HEARTBEAT_TTL)
            assert [each.getsockopt(one) for one in beats] == [1500, 2500, 4000]
        assert each.getsockopt(zmq.LINGER) == 0
    return sorted(found)


class Station:
    """A node with a fixed identity and, while it is up, a transport."""

    def __init__(self, node_id: str, pair: CurvePair | None = None, timeouts: SocketTimeouts = LAN) -> None:
        self.node_id = node_id
        self.timeouts = timeouts
        self.pair = pair or new_curve_pair()
        self.heard: list[tuple[str, int, Message]] = []
        self.gone: list[str] = []
        self.transport: Transport

    def up(self, mesh_port: int = 0, pub_port: int = 0, cluster: str = CLUSTER, bind: str = HOST) -> None:
        """Start the transport on the given ports, or on free ones. Each address 127.0.0.x can stand for a machine."""
        self.transport = Transport(
            pair=self.pair,
            bind=bind,
            mesh_port=mesh_port,
            pub_port=pub_port,
            heard=lambda *what: self.heard.append(what),
            gone=self.gone.append,
            clock=time.monotonic,
            timeouts=self.timeouts,
        )
        self.transport.start()
        if cluster:
            self.transport.enter(cluster, 7)

    @property
    def peer(self) -> Peer:
        """The Peer record by which other stations reach this station."""
        ports = self.transport.mesh_port, self.transport.pub_port
        return Peer(self.node_id, self.pair.public.decode(), (HOST,), *ports)

    def messages(self, sender: str) -> list[Message]:
        return [message for who, _generation, message in self.heard if who == sender]


def acquaint(*stations: Station) -> None:
    """Give every station the list of all stations."""
    for station in stations:
        station.transport.set_peers([each.peer for each in stations])


def linked(*stations: Station) -> bool:
    """Whether every station is connected to the mesh port of every other station."""
    return all(one.transport.connected(other.node_id) for one in stations for other in stations if one is not other)


async def subscribed(subscriber: Station, publisher: Station, topic: str = "t") -> float:
    """Wait until `subscriber` receives what `publisher` publishes, and return the seconds that this took."""
    before = len(subscriber.messages(publisher.node_id))

    def reached() -> bool:
        publisher.transport.publish(topic, run())
        return len(subscriber.messages(publisher.node_id)) > before

    return await until(reached)


@asynccontextmanager
async def stations(names: str, start: bool = True, timeouts: SocketTimeouts = LAN) -> AsyncIterator[list[Station]]:
    """Run a station for each letter, subscribed to the topic "t" and, with `start`, linked to the others."""
    made = [Station(name, timeouts=timeouts) for name in names]
    try:
        for station in made:
            station.up()
            station.transport.subscribe(frozenset({"t"}))
        if start:
            acquaint(*made)
            await until(lambda: linked(*made))
        yield made
    finally:
        await close(made)


async def close(some: Iterable[Station]) -> None:
    for station in some:
        await station.transport.close()
