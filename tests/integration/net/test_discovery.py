"""mDNS on loopback: agents with the same cluster key find each other, whatever else is announced."""

from __future__ import annotations

import asyncio
import errno
import random
import re
import secrets
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from structlog.testing import capture_logs
from zeroconf import IPVersion, ServiceStateChange
from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf

from meshcron.net import discovery as module
from meshcron.net.discovery import SERVICE, Discovery
from tests.integration.net.net_stage import HOST, until

GROUP = ("224.0.0.251", 5353)


class Finder:
    """A Discovery instance and the agents that it has found."""

    def __init__(self, fingerprint: str, node_id: str, port: int = 1000, incarnation: int = 1) -> None:
        self.found: list[tuple[str, str, int]] = []
        self.discovery = Discovery(
            fingerprint=fingerprint,
            node_id=node_id,
            incarnation=incarnation,
            gate_port=port,
            addresses=[HOST],
            found=lambda *place: self.found.append(place),
        )


@asynccontextmanager
async def finders(*made: Finder) -> AsyncIterator[None]:
    """Start the finders concurrently, and close them when the block ends."""
    try:
        await asyncio.gather(*(each.discovery.start() for each in made))
        yield
    finally:
        await asyncio.gather(*(each.discovery.close() for each in made))


@pytest.fixture
def fingerprint() -> str:
    """A cluster key fingerprint that no other test uses."""
    return secrets.token_hex(8)


async def test_two_agents_with_the_same_key_find_each_other(fingerprint: str) -> None:
    """Each agent finds the other's address and port. Neither finds itself, or an agent with another cluster key."""
    a, b = Finder(fingerprint, "a" * 32, 1001), Finder(fingerprint, "b" * 32, 1002, incarnation=2**62)
    stranger = Finder(secrets.token_hex(8), "c" * 32)
    async with finders(a, b, stranger):
        took = await until(lambda: a.found and b.found)
        print(f"both found {took:.3f} s after the first announcement was out")
        assert a.found == [("b" * 32, HOST, 1002)]
        assert b.found == [("a" * 32, HOST, 1001)]
        assert stranger.found == []
        assert stranger.discovery.strangers == [HOST]


async def test_discovery_remembers_the_address_of_an_agent_of_another_cluster_until_it_stops(fingerprint: str) -> None:
    """An agent with another cluster key is announced by mDNS. Its address is remembered, to help a user who meant to
    join that cluster. Invalid announcements are ignored."""
    other = secrets.token_hex(8)
    a, stranger = Finder(fingerprint, "a" * 32), Finder(other, "c" * 32)

    def noted() -> list[str]:
        """The addresses of this test's other cluster only, because more agents may run on this machine."""
        return [host for name, host in a.discovery._strangers.items() if other in name]

    async with finders(a), announced(announcement(f"{other}-bare", {}), announcement(f"{other}-odd", {"fp": "x"})):
        async with finders(stranger):
            await until(lambda: noted() == [HOST])
            assert HOST in a.discovery.strangers
        await until(lambda: not noted())
    assert a.found == []


async def test_a_restarted_agent_is_found_again(fingerprint: str) -> None:
    """A killed agent cannot withdraw its mDNS announcement. When it restarts on a new port, the other agents still
    discover the new announcement."""
    a, first = Finder(fingerprint, "a" * 32), Finder(fingerprint, "b" * 32, 1002, incarnation=1)
    second = Finder(fingerprint, "b" * 32, 2002, incarnation=2)
    async with finders(a, first):
        await until(lambda: a.found)
        async with finders(second):
            await until(lambda: ("b" * 32, HOST, 2002) in a.found)
            assert len(a.found) == 2


async def test_a_stopped_agent_withdraws_its_announcement(fingerprint: str) -> None:
    """The others forget an agent that stops, so they find it again when it returns with the same name."""
    a, b = Finder(fingerprint, "a" * 32), Finder(fingerprint, "b" * 32, 1002)
    async with finders(a):
        for round_number in (1, 2):
            async with finders(b):
                await until(lambda number=round_number: len(a.found) == number)  # type: ignore[misc]
            await until(lambda: not a.discovery._heard)
            await asyncio.sleep(1)  # zeroconf ignores a packet that it has seen in the last 0.8 s
    assert a.found == [("b" * 32, HOST, 1002)] * 2


async def test_an_agent_without_a_gate_finds_others_but_is_not_announced(fingerprint: str) -> None:
    """An agent that has discarded the cluster key runs no gate, so it has no port to announce."""
    a, b = Finder(fingerprint, "a" * 32), Finder(fingerprint, "b" * 32, port=0)
    async with finders(a, b):
        await until(lambda: b.found)
        assert a.found == []


@asynccontextmanager
async def announced(*services: AsyncServiceInfo) -> AsyncIterator[None]:
    """Announce arbitrary mDNS services during the block, as any host on the network can."""
    zeroconf = AsyncZeroconf(interfaces=[HOST], ip_version=IPVersion.V4Only)
    try:
        await zeroconf.zeroconf.async_wait_for_start()
        await asyncio.gather(*(announce(zeroconf, service) for service in services))
        yield
    finally:
        await zeroconf.async_close()


async def announce(zeroconf: AsyncZeroconf, service: AsyncServiceInfo) -> None:
    await (await zeroconf.async_register_service(service, cooperating_responders=True, strict=False))


def announcement(name: str, properties: dict[Any, Any], port: int = 7, address: str = HOST) -> AsyncServiceInfo:
    """An mDNS service with a unique name. Parallel tests receive each other's announcements, and equal names would
    replace each other."""
    name = f"{name}-{secrets.token_hex(4)}"
    return AsyncServiceInfo(
        SERVICE,
        f"{name}.{SERVICE}",
        port=port,
        properties=properties,
        server=f"{name}.local.",
        parsed_addresses=[address],
    )


async def test_invalid_announcements_are_ignored(fingerprint: str) -> None:
    """Any host can copy the cluster's fingerprint. An announcement is still ignored if its ID, port or address is
    missing or invalid."""
    a = Finder(fingerprint, "a" * 32)
    fp = {"fp": fingerprint}
    async with finders(a):
        odd = [
            announcement("bare", {}),
            announcement("no id", fp),
            announcement("empty id", fp | {"id": ""}),
            announcement("flag id", fp | {"id": None}),
            announcement("long id", fp | {"id": "x" * 65}),
            announcement("bytes id", fp | {b"id": b"\xff\x00\n"}),
            announcement("our own id", fp | {"id": "a" * 32}),
            announcement("flag fingerprint", {"fp": None, "id": "x" * 32}),
            announcement("no port", fp | {"id": "x1"}, port=0),
            announcement("group", fp | {"id": "x2"}, address="224.0.0.9"),
            announcement("nowhere", fp | {"id": "x3"}, address="0.0.0.0"),
            announcement("everywhere", fp | {"id": "x4"}, address="255.255.255.255"),
        ]
        async with announced(*odd, announcement("good", fp | {"id": "good"})):
            await until(lambda: ("good", HOST, 7) in a.found)
        assert a.found == [("good", HOST, 7)]


async def test_the_number_of_remembered_announcements_is_bounded(
    fingerprint: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Any host can announce fake agents. Discovery remembers only INSTANCES_MAX of them, and still finds an agent that
    is announced later."""
    monkeypatch.setattr(module, "INSTANCES_MAX", 3)
    a = Finder(fingerprint, "a" * 32)
    async with finders(a):
        invented = [announcement(f"{fingerprint}{n}", {"fp": fingerprint, "id": f"n{n}"}) for n in range(6)]
        async with announced(*invented):
            await until(lambda: len(a.found) == 6)
            assert len(a.discovery._heard) == 3
            async with announced(announcement("good", {"fp": fingerprint, "id": "good"})):
                await until(lambda: ("good", HOST, 7) in a.found)


async def test_discovery_can_report_again_the_addresses_that_are_still_announced(fingerprint: str) -> None:
    """An agent may forget a discovered address that did not respond. It calls `report_again` to get the addresses that
    are still announced."""
    a = Finder(fingerprint, "a" * 32)
    async with finders(a):
        async with announced(announcement("good", {"fp": fingerprint, "id": "good"})):
            await until(lambda: a.found == [("good", HOST, 7)])
            a.discovery.report_again()
            assert a.found == [("good", HOST, 7)] * 2
        await until(lambda: not a.discovery._heard)
        a.discovery.report_again()
        assert len(a.found) == 2


async def test_discovery_survives_malformed_mdns_packets(fingerprint: str) -> None:
    """After hundreds of random, corrupted, truncated or doubled packets, a new agent is still found."""
    rng = random.Random(11)
    packet = one_announcement(fingerprint)
    a, b = Finder(fingerprint, "a" * 32), Finder(fingerprint, "b" * 32, 1002)
    async with finders(a):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(HOST))
            for _ in range(600):
                sender.sendto(damaged(packet, rng), GROUP)
                await asyncio.sleep(0)
        async with finders(b):
            await until(lambda: ("b" * 32, HOST, 1002) in a.found)


def one_announcement(fingerprint: str) -> bytes:
    """The wire format of an mDNS response with PTR, SRV, TXT and A records (RFC 6762, RFC 1035)."""

    def name(text: str) -> bytes:
        return b"".join(bytes([len(label)]) + label.encode() for label in text.split(".") if label) + b"\0"

    def record(owner: str, kind: int, data: bytes) -> bytes:
        head = kind.to_bytes(2, "big") + b"\x00\x01" + (120).to_bytes(4, "big")
        return name(owner) + head + len(data).to_bytes(2, "big") + data

    instance, server = f"x.{SERVICE}", "x.local."
    text = b"".join(bytes([len(each)]) + each for each in (f"fp={fingerprint}".encode(), b"id=x5"))
    records = [
        record(SERVICE, 12, name(instance)),
        record(instance, 33, bytes(4) + (9).to_bytes(2, "big") + name(server)),
        record(instance, 16, text),
        record(server, 1, socket.inet_aton(HOST)),
    ]
    return b"\0\0\x84\0" + bytes([0, 0, 0, len(records), 0, 0, 0, 0]) + b"".join(records)


def damaged(packet: bytes, rng: random.Random) -> bytes:
    kind = rng.randrange(4)
    if kind == 0:
        return rng.randbytes(rng.randrange(1, 400))
    if kind == 1:
        return packet[: rng.randrange(len(packet))]
    broken = bytearray(packet)
    for _ in range(rng.randrange(1, 6)):
        broken[rng.randrange(len(broken))] = rng.randrange(256)
    return bytes(broken) * (kind - 1)


@pytest.mark.parametrize("addresses", [[], ["192.0.2.77"], ["2001:db8::77"]])
async def test_discovery_without_a_usable_interface_only_logs_a_warning(addresses: list[str]) -> None:
    """With no address, or one that this machine does not have, discovery logs one warning that suggests `--join`."""
    lonely = Discovery(fingerprint="f", node_id="n", incarnation=1, gate_port=1, addresses=addresses, found=print)
    with capture_logs() as lines:
        await lonely.start()
        await lonely.close()
    assert [line["log_level"] for line in lines] == ["warning"]
    assert "--join" in lines[0]["event"]


async def test_discovery_retries_a_failed_start(fingerprint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The first three attempts to start discovery fail for lack of file descriptors, which is logged once. The fourth
    announces the agent, and discovery is not restarted after that."""
    refusals = iter(range(3))

    def opened(**given: Any) -> AsyncZeroconf:
        if next(refusals, None) is not None:
            raise OSError(errno.EMFILE, "Too many open files")
        return AsyncZeroconf(**given)

    a, b = Finder(fingerprint, "a" * 32), Finder(fingerprint, "b" * 32, 8)
    async with finders(a):
        monkeypatch.setattr(module, "AsyncZeroconf", opened)
        try:
            with capture_logs() as lines:
                await b.discovery.start()
                for _ in range(3):
                    await b.discovery.move([HOST])
            assert [line["why"] for line in lines] == ["[Errno 24] Too many open files"]
            await until(lambda: a.found == [("b" * 32, HOST, 8)])
            running = b.discovery._zeroconf
            await b.discovery.move([HOST])
            assert b.discovery._zeroconf is running
        finally:
            await b.discovery.close()


async def test_discovery_starts_when_the_machine_gets_an_address(fingerprint: str) -> None:
    """A laptop gets a network address only after its agent has started, and is then discovered. Being given the same
    address again does not restart discovery."""
    a = Finder(fingerprint, "a" * 32)
    b = Discovery(fingerprint=fingerprint, node_id="b", incarnation=1, gate_port=8, addresses=[], found=lambda *_: None)
    async with finders(a):
        await b.start()
        await b.move([HOST])
        try:
            await until(lambda: a.found == [("b", HOST, 8)])
            running = b._zeroconf
            await b.move([HOST])
            assert b._zeroconf is running
        finally:
            await b.close()


async def test_an_announcement_has_only_the_fields_of_the_protocol(fingerprint: str) -> None:
    """An announcement has a unique instance name, the gate port, the fingerprint, the node ID and the protocol version,
    and no other properties."""
    seen: list[str] = []
    zeroconf = AsyncZeroconf(interfaces=[HOST], ip_version=IPVersion.V4Only)

    def changed(zeroconf: Any, service_type: str, name: str, state_change: ServiceStateChange) -> None:
        if fingerprint in name:
            seen.append(name)

    browser = AsyncServiceBrowser(zeroconf.zeroconf, SERVICE, handlers=[changed])
    try:
        async with finders(Finder(fingerprint, "a" * 32, 1001, incarnation=255)):
            await until(lambda: seen)
            service = AsyncServiceInfo(SERVICE, seen[0])
            assert service.load_from_cache(zeroconf.zeroconf)
            assert re.fullmatch(rf"{fingerprint}-{'a' * 24}-ff-[0-9a-f]{{4}}\.{re.escape(SERVICE)}", seen[0])
            assert service.properties == {b"fp": fingerprint.encode(), b"id": b"a" * 32, b"v": b"1"}
            assert service.port == 1001
    finally:
        await browser.async_cancel()
        await zeroconf.async_close()
