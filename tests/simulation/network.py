"""Resolves an address to a simulated machine. Machines may have several network cards, on separate networks.

An address is valid only on its network. Elsewhere it may lead to another machine, to the dialling machine, or nowhere.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from msgspec import Struct

LAN = "lan"
"""The default network of every machine."""


class Card(Struct, frozen=True):
    """A network card: the network that it is plugged into, and its address there."""

    network: str
    address: str


class Machine(Protocol):
    """Anything that has network cards."""

    @property
    def cards(self) -> tuple[Card, ...]: ...


def machine_at[AnyMachine: Machine](address: str, source: Machine, machines: Iterable[AnyMachine]) -> AnyMachine | None:
    """Return the machine that `source` reaches at an address, or None if there is none."""
    for card in source.cards:
        wanted = Card(card.network, address)
        for machine in machines:
            if wanted in machine.cards:
                return machine
    return None


def address_seen(source: Machine, target: Machine) -> str:
    """The source address that `target` sees when `source` connects; "" if they share no network."""
    networks = {card.network for card in target.cards}
    return next((card.address for card in source.cards if card.network in networks), "")


def containers(number: int) -> Card:
    """The card of a container network: every machine has the same address there, and it leads to itself."""
    return Card(f"containers of {number}", "172.17.0.1")
