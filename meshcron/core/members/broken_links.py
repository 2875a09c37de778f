"""Finds two online voters that have no connection with each other. While one of them leads, the other runs no jobs."""

from __future__ import annotations

from itertools import combinations

from meshcron.core.members.members import KnownMembers
from meshcron.core.members.ring import Ring
from meshcron.domain.model import Instant


class BrokenLinks:
    """Compares what the voters report about each other, on any agent."""

    def __init__(self, node_id: str, known: KnownMembers, ring: Ring) -> None:
        self._node_id = node_id
        self._known = known
        self._ring = ring
        self._since_boot_us: dict[tuple[str, str], int] = {}
        """Since when each pair of voters has had no connection, by their names."""

    def watch(self, now: Instant) -> None:
        """Note the pairs that are apart now. Call this periodically."""
        self._since_boot_us = {pair: self._since_boot_us.get(pair, now.boot_us) for pair in self._pairs(now)}

    def lasting(self, now: Instant) -> list[tuple[str, str]]:
        """Return the names of the pairs that have been apart for longer than a start or a stop explains."""
        before_us = now.boot_us - self._ring.lasting_us
        return sorted(pair for pair, since_us in self._since_boot_us.items() if since_us <= before_us)

    def _pairs(self, now: Instant) -> list[tuple[str, str]]:
        voters = [member for member in self._known.roster() if member.voter]
        if len(voters) < 3:  # only a third voter can know that both are online
            return []
        reports = self._reports({voter.node_id for voter in voters}, now)
        online = [voter for voter in voters if any(voter.node_id not in unheard for unheard in reports.values())]
        highest = max(voter.priority for voter in voters)
        found = []
        for first, second in combinations(sorted(online, key=lambda voter: voter.name), 2):
            ways = (first.node_id, second.node_id), (second.node_id, first.node_id)
            misses = [target in reports[source] for source, target in ways if source in reports]
            # A voter with a higher priority than both takes the leadership from them.
            if misses and all(misses) and highest in (first.priority, second.priority):
                found.append((first.name, second.name))
        return found

    def _reports(self, voters: set[str], now: Instant) -> dict[str, set[str]]:
        """Return whom each voter does not hear, for the voters that this agent hears."""
        heard = {node_id for node_id in voters if self._known.is_heard(node_id, now)}
        beats = {node_id: self._ring.beat_of(node_id) for node_id in heard}
        reports = {node_id: {*beat.unheard, *beat.suspects} for node_id, beat in beats.items() if beat}
        if self._node_id in voters:
            reports[self._node_id] = voters - heard
        return reports
