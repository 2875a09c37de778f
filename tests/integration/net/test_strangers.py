"""Who is no member gets nothing from the mesh ports, and cannot hurt those who are (faults 36-40)."""

from __future__ import annotations

import asyncio
import os
import random
import resource
import socket
from collections.abc import Callable, Iterator
from typing import get_args

import pytest
import zmq

from meshcron.formats.ledger_messages import TakeOver
from meshcron.formats.messages import MeshMessage
from meshcron.net.address import endpoint
from meshcron.net.codec import Header, encode
from meshcron.net.keys import CurvePair, new_curve_pair
from meshcron.net.sockets.curve import harden
from meshcron.runtime.processes.host.agent_limits import raise_limit
from tests.integration.net.net_stage import (
    CLUSTER,
    HOST,
    acquaint,
    inspected,
    linked,
    run,
    sample,
    stations,
    subscribed,
    until,
)
from tests.integration.net.strangers import CUT_SECONDS, busy, calling, noises
from tests.stalls import Stalls

FRAMES = encode(Header(CLUSTER, 0), TakeOver(99))
PORTS = ("mesh_port", "pub_port")

HALF_OPEN = 10_000
FILES_BESIDES = 1000


@pytest.fixture
def context() -> Iterator[zmq.Context[zmq.Socket[bytes]]]:
    """A stranger's own libzmq."""
    made = zmq.Context()
    yield made
    made.destroy(linger=0)


def naked(_socket: zmq.Socket[bytes], _server: bytes) -> None:
    """No CURVE at all."""


def plain(socket: zmq.Socket[bytes], _server: bytes) -> None:
    """User name and password."""
    socket.plain_username, socket.plain_password = b"admin", b"admin"


def wrong_server(socket: zmq.Socket[bytes], _server: bytes) -> None:
    """CURVE towards somebody else."""
    harden(socket, new_curve_pair(), new_curve_pair().public)


def no_member(socket: zmq.Socket[bytes], server: bytes) -> None:
    """Our server key, which every member knows, and a key pair of its own."""
    harden(socket, new_curve_pair(), server)


def borrowed(socket: zmq.Socket[bytes], server: bytes) -> None:
    """A member's public key without its secret."""
    harden(socket, CurvePair(server, new_curve_pair().secret), server)


@pytest.mark.parametrize("dress", [naked, plain, wrong_server, no_member, borrowed], ids=lambda dress: dress.__name__)
async def test_a_stranger_is_refused(
    dress: Callable[[zmq.Socket[bytes], bytes], None], context: zmq.Context[zmq.Socket[bytes]]
) -> None:
    """It is counted at both ports, says nothing that is heard, hears nothing that is published."""
    async with stations("ab") as (a, b):
        dealer, sub = context.socket(zmq.DEALER), context.socket(zmq.SUB)
        for each, port in ((dealer, a.transport.mesh_port), (sub, a.transport.pub_port)):
            each.setsockopt(zmq.LINGER, 0)
            dress(each, a.pair.public)
            each.connect(endpoint(HOST, port))
        sub.subscribe(b"")
        dealer.send_multipart(FRAMES)
        await until(lambda: a.transport.counters.refused >= 2)
        await subscribed(b, a)
        b.transport.send("a", TakeOver(1))
        await until(lambda: a.heard)
        assert a.heard == [("b", 7, TakeOver(1))]
        assert not sub.poll(0)
        assert linked(a, b)


async def test_every_socket_has_curve_and_a_zap_domain() -> None:
    """Each socket that touches the network, bound or connected, and nothing else is anywhere but inside the process."""
    async with stations("abc") as (a, b, c):
        acquaint(a, b, c)
        seen = inspected(a.transport._context)
        assert seen == sorted([zmq.ROUTER, zmq.PUB] + [zmq.DEALER, zmq.SUB] * 2)


async def test_40_a_member_cannot_speak_for_another(context: zmq.Context[zmq.Socket[bytes]]) -> None:
    """A routing id is a claim; the sender is whose key it is."""
    async with stations("abc") as (a, b, c):
        raw = context.socket(zmq.DEALER)
        harden(raw, c.pair, a.pair.public)
        raw.setsockopt(zmq.ROUTING_ID, b"b")
        raw.connect(endpoint(HOST, a.transport.mesh_port))
        raw.send_multipart(FRAMES)
        b.transport.send("a", TakeOver(1))
        await until(lambda: len(a.heard) == 2)
        assert sorted((who, message) for who, _, message in a.heard) == [("b", TakeOver(1)), ("c", TakeOver(99))]


async def test_39_a_removed_member_is_cut_off(stalls: Stalls) -> None:
    """Its connections live, and it is heard no more from this moment; what is published reaches it no more within a
    second; the others notice a moment's gap at most."""
    async with stations("abc") as (a, b, c):
        await subscribed(c, a)
        await subscribed(b, a)
        assert c.transport.send("a", TakeOver(1))
        a.transport.set_peers([a.peer, b.peer])
        a.heard.clear()
        assert c.transport.send("a", TakeOver(2))
        await until(lambda: a.transport.counters.uninvited)
        assert a.heard == []
        # Nothing is published meanwhile: the cut waits for no next time.
        with stalls.at_most(1.0, "the cut"):
            await until(lambda: a.transport.counters.refused)
        with stalls.at_most(1.0, "the return of the others"):
            await subscribed(b, a)
        b.heard.clear()
        c.heard.clear()

        def heard_by_b() -> bool:
            a.transport.publish("t", run())
            return len(b.messages("a")) > 100

        await until(heard_by_b)
        assert c.heard == []
        assert not a.transport.connected("c")
        assert not a.transport.send("c", TakeOver(1))
        a.transport.set_peers([a.peer, b.peer, c.peer])
        await until(lambda: linked(a, b, c))
        await subscribed(c, a)


async def test_nothing_that_a_removed_member_says_is_heard() -> None:
    """Fault 39, over a connection that lives: every kind of message there is."""
    kinds = get_args(MeshMessage)
    async with stations("abc") as (a, b, c):
        assert c.transport.send("a", TakeOver(1))
        await until(lambda: a.messages("c"))
        a.transport.set_peers([a.peer, b.peer])
        a.heard.clear()
        for kind in kinds:
            named = {"cluster": CLUSTER} if "cluster" in kind.__struct_fields__ else {}
            assert c.transport.send("a", sample(kind, **named))
        await until(lambda: a.transport.counters.uninvited == len(kinds))
        assert a.heard == []


async def test_noise_at_every_port_disturbs_nobody(stalls: Stalls) -> None:
    """Hundreds of connections that say anything but what they should, while two members talk."""
    chance = random.Random(os.environ.get("MESHCRON_SEEDS", "1"))
    async with stations("ab") as (a, b), busy(a, b, stalls) as took:
        for _ in range(10):
            callers = []
            for port in PORTS:
                for noise in noises(chance):
                    caller = socket.create_connection((HOST, getattr(b.transport, port)), timeout=5)
                    caller.setblocking(False)
                    caller.send(noise)
                    callers.append(caller)
            already = len(took)
            await until(lambda already=already: len(took) > already + 3)
            for caller in callers:
                caller.close()
        await until(lambda: b.transport.counters.refused >= 20)
        assert linked(a, b)
        assert b.transport.counters.malformed == 0


async def half_open(count: int, stalls: Stalls) -> None:
    """Many that say nothing: two members talk on, one who comes meanwhile is let in, and in the end all are closed."""
    async with stations("abc", start=False) as (a, b, c):
        acquaint(a, c)
        await until(lambda: linked(a, c))
        async with busy(a, c, stalls) as took, calling(c.transport.mesh_port, count) as said:
            opened_after = float(await said.readline())
            acquaint(a, b, c)
            linked_after = await until(lambda: linked(a, b, c))
            closed_after = float(await asyncio.wait_for(said.readline(), CUT_SECONDS))
        print(f"{count} half-open after {opened_after:.3f} s: linked after {linked_after:.3f} s,", end=" ")
        print(f"all cut after {closed_after:.3f} s; a message took {max(took):.3f} s at most, of {len(took)}")
        assert linked(a, b, c)


@pytest.mark.parametrize("count", [500, 2000])
async def test_37_half_open_connections_are_cut_after_the_handshake_time(count: int, stalls: Stalls) -> None:
    """A short dose."""
    raise_limit()
    await half_open(count, stalls)


@pytest.mark.named
async def test_37_ten_thousand_half_open_connections(stalls: Stalls) -> None:
    """The full dose: each end needs as many open files."""
    raise_limit()
    allowed, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if allowed != resource.RLIM_INFINITY and allowed < HALF_OPEN + FILES_BESIDES:
        pytest.skip(f"{HALF_OPEN + FILES_BESIDES} open files are needed, and {allowed} allowed (ulimit -Hn)")
    await half_open(HALF_OPEN, stalls)
