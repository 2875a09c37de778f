"""Which machine an address leads to. Machines may have several network cards, on networks that do not all meet.

An address means something on its network only: the same one may lead to another machine elsewhere, to the machine
that dials it, or nowhere.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol, TypeVar

from msgspec import Struct

LAN = "lan"
"""The network on which every machine is that nothing else is said of."""


class Card(Struct, frozen=True):
    """A network card: the network that it is plugged into, and its address there."""

    network: str
    address: str


class Machine(Protocol):
    """What has network cards."""

    @property
    def cards(self) -> tuple[Card, ...]: ...


AnyMachine = TypeVar("AnyMachine", bound=Machine)


def machine_at(address: str, source: Machine, machines: Iterable[AnyMachine]) -> AnyMachine | None:
    """The machine that answers at an address when `source` dials it; None = it leads nowhere."""
    for card in source.cards:
        wanted = Card(card.network, address)
        for machine in machines:
            if wanted in machine.cards:
                return machine
    return None


def address_seen(source: Machine, target: Machine) -> str:
    """The address from which `target` sees a connection of `source` come; "" = they are on no common network."""
    networks = {card.network for card in target.cards}
    return next((card.address for card in source.cards if card.network in networks), "")


def containers(number: int) -> Card:
    """The card of a container network: every machine has the same address there, and it leads to itself."""
    return Card(f"containers of {number}", "172.17.0.1")
