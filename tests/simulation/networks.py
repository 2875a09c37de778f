"""Chooses the networks of a seed: one LAN, sometimes with additional networks, and sometimes without mDNS."""

from __future__ import annotations

from tests.simulation.cluster import Cluster, seeded_rng
from tests.simulation.host import Host
from tests.simulation.network import LAN, Card, containers

SEVERAL_CARDS_CHANCE = 0.4
NO_MDNS_CHANCE = 0.25
NAMED = 2
"""How many machines every agent is given with `--join` when there is no mDNS."""


class Networks:
    """Assigns network cards and addresses to the machines of one seed."""

    def __init__(self, world: Cluster) -> None:
        self._world = world
        self._jitter = seeded_rng(world.seed, "networks")
        self._several = self._jitter.random() < SEVERAL_CARDS_CHANCE
        self._mdns = self._jitter.random() >= NO_MDNS_CHANCE
        world.wire = self.wire

    def wire(self, host: Host) -> None:
        """Give a new machine its cards. All machines share the LAN. Their other addresses may lead to the dialling
        machine, to another machine, or nowhere."""
        host.cards = self._cards(host, f"host{host.number}")
        if not self._mdns:
            host.has_mdns, host.keeps_ports = False, True
            host.joins = tuple(f"join{number}.lan" for number in range(NAMED))
            self._name(host)

    def _cards(self, host: Host, address: str) -> tuple[Card, ...]:
        cards = [Card(LAN, address)]
        if self._several:
            others = [containers(host.number), Card(f"office {host.number % 2}", f"10.0.0.{host.number // 4}")]
            cards += [card for card in others if self._jitter.random() < 0.6]
            self._jitter.shuffle(cards)
        return tuple(cards)

    def _name(self, host: Host) -> None:
        """Register the machine's LAN address in the DNS."""
        self._world.dns[f"join{host.number}.lan"] = next(card.address for card in host.cards if card.network == LAN)

    def move(self, host: Host) -> None:
        """Give a machine another address, as DHCP does."""
        self._world.happened["moved"] += host.is_up
        host.plug(*self._cards(host, f"host{host.number}-{self._world.now_us}"))
        self._name(host)
