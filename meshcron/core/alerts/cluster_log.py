"""Logs one line for each election, and for each machine that joins, leaves, stops, fails or returns."""

from __future__ import annotations

from meshcron.core.effects import LogLine
from meshcron.core.members.ring import UNHEARD_US
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn

CROWD_SILENCE_US = 45_000_000
"""How long a member of a large cluster must be silent before it is logged as offline, unless its process has exited.
While many agents start on busy machines, connections to healthy members take tens of seconds."""


class ClusterLog:
    """Logs elections and membership changes, and remembers which ones it has already logged."""

    def __init__(self, shared: Shared) -> None:
        self._node_id = shared.settings.node_id
        self._ring = shared.ring
        self._known = shared.known
        self._ledger = shared.ledger
        self._elected = "", 0
        self._names: dict[str, str] = {}
        """The member names by node id. Empty until this agent is a member."""
        self._is_replica = False
        self._offline: set[str] = set()
        self._due_boot_us: dict[str, int] = {}
        """The end of each new member's grace period for connecting."""

    def start(self) -> None:
        """Record the members loaded from disk, so that they are not logged as new."""
        self._names = self._members()

    def _members(self) -> dict[str, str]:
        names = {member.node_id: member.name for member in self._known.roster()}
        return names if self._node_id in names else {}

    def log_leader(self, leader: str, turn: Turn) -> None:
        """Log an election if the leader or the term has changed. A cluster of one machine logs none."""
        if leader and (leader, self._ledger.term) != self._elected and (member := self._known.member(leader)):
            is_known = self._elected == (leader, 0)  # a new member learns the leader before it learns the term
            self._elected = leader, self._ledger.term
            if len(self._known.roster()) > 1 and not is_known:
                turn.at_once(LogLine("leader elected", member.name))

    def watch(self, leader: str, turn: Turn) -> None:
        """Log the machines that joined, left, went offline or came back since the last call."""
        before, names = self._names, self._members()
        self._names = names
        joined = names.keys() - before.keys() if before else names.keys() & {self._node_id}
        for node_id in sorted(joined) if len(names) > 1 else ():
            turn.at_once(LogLine("machine joined the cluster", names[node_id]))
        for node_id in sorted(before.keys() - names.keys()) if names else ():
            turn.at_once(LogLine("machine left the cluster", before[node_id]))
        self._offline &= names.keys()
        waiting = {node_id: due_us for node_id, due_us in self._due_boot_us.items() if due_us > turn.now.boot_us}
        was_replica, self._is_replica = self._is_replica, self._known.is_replica
        # An agent that has just joined, or has just become a replica, has yet to connect to the members.
        new = joined if before and (was_replica or not self._known.is_large) else names.keys()
        grace_us = CROWD_SILENCE_US if self._known.is_large else UNHEARD_US
        if self._is_replica and not self._known.is_dismissed:  # only replicas receive the heartbeats of every member
            self._due_boot_us = waiting | dict.fromkeys(new, turn.now.boot_us + grace_us)
            self._watch_failures(leader, turn)

    def _watch_failures(self, leader: str, turn: Turn) -> None:
        failed = self._ring.failed if leader else self._known.missing(turn.now) - self._known.out_of_reach(turn.now)
        for node_id in sorted((failed & self._names.keys()) | self._offline):
            is_heard = self._known.is_heard(node_id, turn.now) or self._known.is_heard_by(leader, node_id, turn.now)
            if node_id not in self._offline and not is_heard and not self._may_be_connecting(node_id, turn):
                self._offline.add(node_id)
                beat = self._ring.beat_of(node_id)
                if beat is not None and beat.stopping:
                    turn.at_once(LogLine("agent was stopped", self._names[node_id]))
                else:
                    turn.at_once(LogLine("machine is offline", self._names[node_id], is_warning=True))
            elif node_id in self._offline and is_heard:
                self._offline.remove(node_id)
                turn.at_once(LogLine("machine is back online", self._names[node_id]))

    def _may_be_connecting(self, node_id: str, turn: Turn) -> bool:
        if not self._known.is_large:
            return node_id in self._due_boot_us and self._ring.beat_of(node_id) is None
        is_recent = node_id in self._due_boot_us or self._ring.silent_us(node_id, turn.now.boot_us) < CROWD_SILENCE_US
        return is_recent and not self._ring.has_exited(node_id)
