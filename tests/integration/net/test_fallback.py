"""One station knows no address of the other, so all their traffic uses the other's connections."""

from __future__ import annotations

import asyncio
import time

import pytest
from msgspec.structs import replace

from meshcron.formats.ledger_messages import TakeOver
from meshcron.formats.messages import HeartbeatWanted
from meshcron.net.link import PUBLISHED_MESSAGES_MAX, Peer
from meshcron.net.packing import Unpacker
from tests.integration.net.net_stage import Station, append, run, stations, subscribed, until


def beat(one: Station, other: Station) -> bool:
    """Do what a heartbeat of each station does. Returns whether the first can send to the second."""
    for sender, receiver in ((one, other), (other, one)):
        sender.transport.keep_in_touch({receiver.node_id})
        receiver.transport.on_heartbeat(sender.node_id, misses_us=not sender.transport.connected(receiver.node_id))
    return one.transport.connected(other.node_id)


async def one_way(hub: Station, closed: Station, *others: Station) -> None:
    hub.transport.set_peers([Peer(closed.node_id, closed.pair.public.decode()), *(one.peer for one in others)])
    for one in (closed, *others):
        one.transport.set_peers([hub.peer])
    await until(lambda: beat(hub, closed))
    await subscribed(hub, closed)


async def test_one_direction_carries_messages_and_only_the_wanted_topics() -> None:
    async with stations("ab", start=False) as (a, b):
        await one_way(a, b)
        assert a.transport.send("b", TakeOver(1))
        b.transport.publish("tt", run(2))
        b.transport.publish("t", run(3))
        await until(lambda: b.messages("a") == [TakeOver(1)] and run(3) in a.messages("b"))
        assert run(2) not in a.messages("b")
        assert (a.transport.indirect(), b.transport.indirect()) == ({"b"}, set())


async def test_a_removed_member_gets_nothing_on_its_open_connection() -> None:
    async with stations("ab", start=False) as (a, b):
        await one_way(a, b)
        a.transport.set_peers([])
        assert b.transport.send("a", HeartbeatWanted(("t",), is_lacking=True))
        await until(lambda: a.transport.counters.uninvited)
        assert not a.transport.send("b", TakeOver(1))
        assert not a.transport._fallbacks


async def test_a_stranger_cannot_offer_a_connection_under_the_name_of_a_closed_member() -> None:
    async with stations("abc", start=False) as (a, b, stranger):
        a.transport.set_peers([Peer(b.node_id, b.pair.public.decode())])
        stranger.node_id = b.node_id
        stranger.transport.set_peers([a.peer])
        await until(lambda: beat(a, stranger) or a.transport.counters.refused)
        stranger.transport.send("a", HeartbeatWanted(("t",), is_lacking=True))
        refused = a.transport.counters.refused
        await until(lambda: a.transport.counters.refused > refused)
        assert not a.transport.send("b", TakeOver(1))
        assert not stranger.heard


async def test_the_fallback_ends_when_a_peer_that_is_rarely_dialled_accepts_connections() -> None:
    async with stations("ab", start=False) as (a, b):
        await one_way(a, b)
        a.transport.set_peers([b.peer])
        a.transport.back_off({"b"})
        agreements = a.transport._fallbacks["b"], b.transport._fallbacks["a"]
        await until(lambda: beat(a, b) and not any(one.is_active for one in agreements))
        assert (a.transport.indirect(), a.transport.subscribed("b")) == (set(), True)


async def test_a_closed_peer_that_does_not_read_delays_no_other_peer() -> None:
    async with stations("abc", start=False) as (a, b, c):
        await one_way(a, b, c)
        b.transport._links["a"]._returns.close()
        sent = 0
        while a.transport.send("b", append(bytes(20_000))):
            sent += 1
            await asyncio.sleep(0)
            assert sent < PUBLISHED_MESSAGES_MAX
        assert c.transport.send("a", TakeOver(1))
        assert a.transport.send("c", TakeOver(1))
        await until(lambda: c.heard and a.messages("c"))


async def test_a_copy_of_a_closed_peer_does_not_displace_the_original() -> None:
    async with stations("ab", start=False) as (a, b):
        await one_way(a, b)
        copy = Station("b", b.pair)
        copy.up()
        try:
            copy.transport.set_peers([a.peer])

            def has_offered() -> bool:
                beat(a, b)
                copy.transport.on_heartbeat("a", misses_us=True)
                return copy.transport._links["a"].is_two_way

            await until(has_offered)
            assert copy.transport.send("a", TakeOver(1))
            await until(lambda: TakeOver(1) in a.messages("b"))
            assert a.transport.send("b", TakeOver(2))
            await until(lambda: b.heard)
            assert not copy.heard
        finally:
            await copy.transport.close()


async def test_a_closed_peer_keeps_publishing_while_data_arrives_instead_of_renewals() -> None:
    """On a slow link, the renewals wait behind the log entries. The agreement still ends when nothing arrives."""
    async with stations("ab", start=False) as (a, b):
        await one_way(a, b)
        now = time.monotonic()
        agreement = b.transport._fallbacks["a"]
        agreement._clock = lambda: now
        frozen = a.transport._fallbacks["b"]._sent_at
        a.transport._fallbacks["b"]._clock = lambda: frozen  # no renewal becomes due
        for count in range(1, 6):
            now += 3
            assert a.transport.send("b", append())
            await until(lambda count=count: len(b.heard) == count)
        assert agreement.wants("t")
        b.transport.publish("t", run(2))
        await until(lambda: run(2) in a.messages("b"))
        now += 5
        assert not agreement.wants("t")


async def test_a_closed_peer_gets_only_single_frames(monkeypatch: pytest.MonkeyPatch) -> None:
    """libzmq aborts the receiver if its connection closes between two frames of a message."""
    message = replace(append(), payload=tuple(b"%0300d" % number for number in range(900)))
    frame_counts = []
    take = Unpacker.take

    def counted(unpacker: Unpacker, received: list[bytes]) -> list[bytes] | None:
        frame_counts.append(len(received))
        return take(unpacker, received)

    monkeypatch.setattr(Unpacker, "take", counted)
    async with stations("ab", start=False) as (a, b):
        await one_way(a, b)
        assert all(a.transport.send("b", message) for _ in range(16))
        await until(lambda: len(b.heard) == 16)
        assert b.messages("a") == [message] * 16
        assert max(frame_counts) == 1
