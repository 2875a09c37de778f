"""A peer with several addresses, of which some lead nowhere or to another machine. Each 127.0.0.x is a machine."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from meshcron.formats.ledger_messages import TakeOver
from meshcron.net.sockets import dial
from tests.integration.net.net_stage import Station, linked, stations, subscribed, until

NOWHERE = "127.0.0.9"
ANOTHER = "127.0.0.2"
MOVED = "127.0.0.3"


async def test_the_address_that_works_is_found() -> None:
    """The first address refuses, an agent with another key answers at the second: the third one is the peer's."""
    async with stations("ab", start=False) as (a, b):
        another = Station("x")
        another.up(b.transport.mesh_port, b.transport.pub_port, bind=ANOTHER)
        b.transport.set_peers([a.peer])
        a.transport.set_peers([replace(b.peer, hosts=(NOWHERE, ANOTHER, *b.peer.hosts))])
        await until(lambda: linked(a, b))
        assert a.transport.send("b", TakeOver(1))
        await until(lambda: b.messages("a"))
        await subscribed(a, b)
        assert not another.heard
        await another.transport.close()


async def test_no_list_closes_a_connection_that_works() -> None:
    """A newer list names only an address that leads nowhere. The connection stays, and with it what waits there."""
    async with stations("ab") as (a, b):
        await subscribed(a, b)
        kept = a.transport._links["b"]
        a.transport.set_peers([replace(b.peer, hosts=(NOWHERE,))])
        await asyncio.sleep(2 * dial.NEXT_SECONDS)
        assert a.transport._links["b"] is kept
        assert a.transport.send("b", TakeOver(1))
        await until(lambda: b.messages("a"))


async def test_when_the_address_stops_to_work_the_others_are_tried() -> None:
    """The machine has moved to another address that was known before: nobody has to tell it again."""
    async with stations("ab") as (a, b):
        a.transport.set_peers([replace(b.peer, hosts=(*b.peer.hosts, NOWHERE, MOVED))])
        ports = b.transport.mesh_port, b.transport.pub_port
        await b.transport.close()
        b.up(*ports, bind=MOVED)
        b.transport.set_peers([a.peer])
        took = await until(lambda: linked(a, b))
        print(f"found at its other address after {took:.2f} s")
        await subscribed(a, b)


async def test_only_the_connected_address_proves_a_process_gone() -> None:
    """Another address of the peer refuses connections all the time. That says nothing while the peer lives."""
    async with stations("ab") as (a, b):
        a.transport.set_peers([replace(b.peer, hosts=(NOWHERE, *b.peer.hosts))])
        assert a.transport._links["b"].evidence.place == (b.peer.hosts[0], b.transport.mesh_port)
        await b.transport.close()
        await until(lambda: a.gone == ["b"])


async def test_a_peer_that_never_answered_is_not_gone() -> None:
    """All its addresses refuse, and none was ever connected: there is no evidence about its process."""
    async with stations("ab", start=False) as (a, b):
        a.transport.set_peers([replace(b.peer, hosts=(NOWHERE, MOVED))])
        await asyncio.sleep(3 * dial.NEXT_SECONDS)
        assert a.gone == []


async def test_a_peer_is_reached_over_ipv6() -> None:
    """Its IPv4 address leads nowhere."""
    async with stations("a") as (a,):
        b = Station("b")
        b.up(bind="::1")
        b.transport.set_peers([a.peer])
        a.transport.set_peers([replace(b.peer, hosts=(NOWHERE, "::1"))])
        await until(lambda: linked(a, b))
        await subscribed(a, b)
        await b.transport.close()
