"""Finds the online members that can send a Wake-on-LAN packet to a machine, because they are on its network."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import IPv4Network

from meshcron.core.leader.placement.selector import Candidate
from meshcron.formats.wake import MAC_TAG, interfaces_of

SENDERS_MAX = 3
"""How many members on each network send a packet. One may have a firewall, or be at another site that uses the same
addresses."""

NO_MAC = "no MAC address is known"


def _networks_of(candidate: Candidate) -> list[IPv4Network]:
    return list(dict.fromkeys(interface.network for interface in interfaces_of(candidate.facts.get(MAC_TAG, ""))))


class Neighbors:
    """The online members of each network, for one list of candidates."""

    def __init__(self, candidates: Sequence[Candidate]) -> None:
        self.candidates = candidates
        self._online: dict[IPv4Network, list[Candidate]] = {}
        for candidate in candidates:
            for network in () if candidate.failed or candidate.stopping else _networks_of(candidate):
                self._online.setdefault(network, []).append(candidate)

    def senders(self, target: Candidate, rotation: int = 0) -> tuple[int, ...]:
        """Return the numbers of the members that are to wake `target`. Another `rotation` selects other members."""
        found: set[int] = set()
        networks = _networks_of(target)
        for network, online in self._online.items():
            if any(map(network.overlaps, networks)):
                some = (online[(rotation + step) % len(online)] for step in range(SENDERS_MAX))
                found.update(sender.number for sender in some)
        return tuple(sorted(found - {target.number}))

    def obstacle(self, target: Candidate) -> str:
        """Return why `target` cannot be woken; "" if it can."""
        if not (networks := _networks_of(target)):
            return NO_MAC
        return "" if self.senders(target) else f"no other machine on {' or '.join(map(str, networks))} is online"
