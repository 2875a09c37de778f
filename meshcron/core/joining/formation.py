"""Decides when an agent that finds no cluster forms one."""

from __future__ import annotations

from collections.abc import Callable

from meshcron.core.joining.addresses import (
    PROBE_MIN_US,
    Addresses,
)
from meshcron.core.ledger.voters import SMALL
from meshcron.domain.constants import SECOND_US
from meshcron.formats.messages import Profile

SEARCH_US = 2 * SECOND_US
"""How long a new agent with a key searches for other agents before it forms a cluster."""

REJOIN_SEARCH_US = 600 * SECOND_US
"""How long an agent without a log searches for its former cluster before it forms a new one. After a power cut it may
be the first machine back. If it formed a cluster, it would lose its node id and its runs when the others return. The
value is longer than machines and switches take to boot."""

FORMING_US = 3 * SECOND_US // 2
"""How long after its last join request a new agent counts as still searching for a cluster."""

WAIT_US = 3 * SECOND_US
"""How long a new agent refrains from forming a cluster after it learns of an existing one."""

RANK_MAX = 10
"""In a crowd, a new agent searches one more second for each announced agent with a lower node id, up to this many. It
cannot contact them all, and one of them probably forms the cluster."""

CROWD_WAIT_US = 25 * SECOND_US
"""How long a new agent in a crowd refrains from forming a cluster after it learns of one, or while most of its join
requests time out. The others are then probably overloaded, and a second cluster would add to their load."""

STALL_US = 2 * PROBE_MIN_US
"""A searching agent wakes up every PROBE_MIN_US. Time beyond this limit is a stall, and does not count as search."""

JOINING_PROBES_MAX = 2
"""The join requests of one round in a crowd. A new agent sends one to the most promising address, and one to the least
recently tried address."""


class Formation:
    """The search of an agent without a cluster. `Admission` reports what the join requests find."""

    def __init__(
        self,
        node_id: str,
        addresses: Addresses,
        *,
        form_at_once: bool,
        expect: int,
        can_form: bool,
        remembers: Callable[[], str],
    ) -> None:
        self._node_id = node_id
        self._addresses = addresses
        self._form_at_once = form_at_once
        self._expect = expect
        self.can_form = can_form
        self._remembers = remembers
        self.agents: set[str] = set()
        """The node ids at the known addresses, as of the last round of join requests."""
        self._forming: dict[str, tuple[int, bool]] = {}
        """The other agents that are searching for a cluster, by node id: (time of last contact, whether it could form
        one)."""
        self.join_answered = False
        """True once an address configured with --join has responded, even if it is this agent's own."""
        self.looking_boot_us = 0
        """When the search began."""
        self.wait_until_us = 0
        """Until when this agent waits for a cluster of which it has heard."""
        self._awake_boot_us = 0

    def next_wakeup(self, now_boot_us: int) -> int:
        ready_us, awake_us = self._ready_boot_us(), self._awake_boot_us + PROBE_MIN_US
        return min(ready_us, awake_us) if ready_us > now_boot_us else awake_us

    def on_newcomer(self, profile: Profile, remembers: str, now_boot_us: int) -> None:
        """Record another agent that is searching. One that `remembers` a former cluster is not expected to form a new
        one, unless this agent has a former cluster too."""
        may_form = profile.can_vote and (not remembers or bool(self._remembers()))
        self._forming[profile.node_id] = now_boot_us, may_form

    def start(self, now_boot_us: int) -> None:
        self.looking_boot_us = self._awake_boot_us = now_boot_us

    def discount_stall(self, now_boot_us: int) -> None:
        """Extend the search for a cluster by the time in which this agent could not listen, as on a busy machine."""
        stall_us = now_boot_us - self._awake_boot_us - STALL_US
        if stall_us > 0:
            self.looking_boot_us += stall_us
            if self.wait_until_us > self._awake_boot_us:
                self.wait_until_us += stall_us
        self._awake_boot_us = now_boot_us

    def is_crowd(self) -> bool:
        """Whether more agents are known than a small cluster has. Contacting them all would be quadratic in total."""
        return len(self.agents) > SMALL

    def on_cluster_reported(self, now_boot_us: int) -> None:
        """Postpone forming a cluster, because another agent has reported an existing one."""
        self.wait_until_us = now_boot_us + (CROWD_WAIT_US if self.is_crowd() else WAIT_US)

    def may_form(self, node_id: str) -> bool:
        """Whether another agent could form a cluster. That is assumed until it says otherwise."""
        return bool(node_id) and self._forming.get(node_id, (0, True))[1]

    def should_form(self, now_boot_us: int) -> bool:
        """Whether this agent should form a cluster now: none was found, and it has the lowest node id of the agents
        searching."""
        if not self.can_form:
            return False
        if self._form_at_once:
            return True
        if self._waits_for_join():
            return False
        if now_boot_us < self._ready_boot_us():
            return False
        if self._is_unanswered() and now_boot_us < self.looking_boot_us + CROWD_WAIT_US:
            return False
        forming = self.others_forming(now_boot_us)
        if len(forming) + 1 < self._expect:
            return False
        return all(self._node_id < other for other, able in forming.items() if able)

    def _is_unanswered(self) -> bool:
        """Whether this agent is in a crowd, and too few have responded to tell that the crowd has no cluster."""
        if not self.is_crowd():
            return False
        silent = {address.node_id for address in self._addresses.values() if address.is_silent} - self._forming.keys()
        return len(self._forming) <= max(len(silent), JOINING_PROBES_MAX)

    def _waits_for_join(self) -> bool:
        """Whether this agent must keep waiting for the cluster configured with --join, instead of forming its own.

        The wait ends when a --join address responds, or when another agent without a cluster is discovered.
        """
        has_join_address = any(address.joined for address in self._addresses.values())
        return has_join_address and not self.join_answered and not self._forming and not self._remembers()

    def _ready_boot_us(self) -> int:
        look_us = REJOIN_SEARCH_US if self._remembers() else SEARCH_US
        if self.is_crowd():
            look_us += SECOND_US * min(
                RANK_MAX, sum(node_id < self._node_id and self.may_form(node_id) for node_id in self.agents)
            )
        return max(self.looking_boot_us + look_us, self.wait_until_us)

    def others_forming(self, now_boot_us: int) -> dict[str, bool]:
        """Return the other agents that are currently searching for a cluster, and whether each could form one."""
        return {node_id: able for node_id, (seen, able) in self._forming.items() if now_boot_us - seen <= FORMING_US}
