"""The addresses of the machine, looked at whenever the kernel tells of a change."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Sequence

import pytest

from meshcron.net.interfaces import AddressMonitor, OwnAddress
from meshcron.runtime.peers import own_addresses as module
from meshcron.runtime.peers.own_addresses import OwnAddresses

Told = tuple[tuple[str, ...], bool]
"""What mDNS is told: the addresses, and whether it has to start anew."""


class Announcer:
    """In place of mDNS: notes what it is told at each look."""

    def __init__(self, looks: int) -> None:
        self.told: list[Told] = []
        self.enough = asyncio.Event()
        self._looks = looks

    async def move(self, addresses: Sequence[str], *, force: bool = False) -> None:
        self.told.append((tuple(addresses), force))
        if len(self.told) == self._looks:
            self.enough.set()


class Machine:
    """In place of the kernel: its addresses at one look after the other; None = it cannot be asked."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *looks: list[OwnAddress] | None) -> None:
        self._looks = list(looks)
        monkeypatch.setattr(module, "LOOK_SECONDS", 0.001)
        monkeypatch.setattr(module, "own_addresses", self.look)
        monkeypatch.setattr(AddressMonitor, "came", lambda _: True)

    def look(self, _wanted: object) -> list[OwnAddress]:
        found = self._looks.pop(0) if len(self._looks) > 1 else self._looks[0]
        if found is None:
            raise OSError(errno.EMFILE, "Too many open files")
        return found


def addresses(bind: str = "::", advertise: str = "") -> OwnAddresses:
    return OwnAddresses(bind=bind, advertise=advertise, mdns_interfaces=())


async def watched(own: OwnAddresses, looks: int) -> tuple[list[Told], list[tuple[str, ...]]]:
    """What mDNS and what the core are told within so many looks."""
    announcer, moved = Announcer(looks), list[tuple[str, ...]]()
    watching = asyncio.create_task(own.watch(lambda: moved.append(own.hosts), announcer))
    async with asyncio.timeout(10):
        await announcer.enough.wait()
    watching.cancel()
    own.close()
    return announcer.told, moved


def test_a_look_that_fails_is_not_the_last_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """No descriptor is left to ask the kernel with, then the cable is out: the next look is as good. mDNS hears of
    addresses that are the same, too: its start may have failed."""
    first, second = OwnAddress("192.0.2.1", 2), OwnAddress("192.0.2.2", 2)
    Machine(monkeypatch, [first], None, [], [second])
    told, moved = asyncio.run(watched(addresses(), 4))
    assert told == [(("192.0.2.1",), False)] * 2 + [(("192.0.2.2",), True), (("192.0.2.2",), False)]
    assert moved == [("192.0.2.2",)]


def test_a_card_is_plugged_in_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """It has its old address, and is a new card for the kernel: mDNS joins its group there again."""
    Machine(monkeypatch, [OwnAddress("192.0.2.1", 2)], [], [OwnAddress("192.0.2.1", 7)])
    told, moved = asyncio.run(watched(addresses(), 3))
    assert told == [(("192.0.2.1",), False), (("192.0.2.1",), True), (("192.0.2.1",), False)]
    assert moved == []


@pytest.mark.parametrize(
    ("bind", "advertise", "hosts"),
    [
        ("::", "", ("192.0.2.1", "fd00::1")),
        ("0.0.0.0", "", ("192.0.2.1",)),
        ("fd00::1", "", ("fd00::1",)),
        ("::", "web1.lan", ("web1.lan",)),
        ("192.0.2.1", "198.51.100.7", ("198.51.100.7",)),
    ],
)
def test_others_are_told_where_the_agent_listens(
    monkeypatch: pytest.MonkeyPatch, bind: str, advertise: str, hosts: tuple[str, ...]
) -> None:
    """What a person has said goes before what was found out; an address where nobody listens is not told."""
    Machine(monkeypatch, [OwnAddress("192.0.2.1", 2), OwnAddress("fd00::1", 2)])
    own = addresses(bind, advertise)
    own.close()
    assert own.hosts == hosts


def test_a_machine_without_any_address(monkeypatch: pytest.MonkeyPatch) -> None:
    """It reaches itself, and nobody else could be told anything."""
    Machine(monkeypatch, [])
    own = addresses()
    own.close()
    assert (own.hosts, own.announced) == (("127.0.0.1",), [])
