"""Peer discovery: decides when agents with the same key send join requests to the addresses that they know.

Addresses are only hints about where to send join requests. Membership is defined by committed log entries.
"""

from __future__ import annotations

from collections.abc import Callable

from meshcron.core.effects import SendJoinRequest
from meshcron.core.joining.addresses import (
    ADDRESSES_PER_AGENT_MAX,
    PROBE_MAX_US,
    PROBE_MIN_US,
    PROBE_TIMEOUT_US,
    Addresses,
    GateAddress,
    make_room,
)
from meshcron.core.joining.formation import JOINING_PROBES_MAX, Formation
from meshcron.core.ledger.voters import SMALL
from meshcron.core.members.places import hosts_of
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant
from meshcron.formats.messages import REMOVED, Endpoint, Hello, Profile, Refused, Wait

LOOK_US = SECOND_US
"""The interval at which this agent checks that the agents at known addresses are reachable."""

PROBE_BACK_US = SECOND_US // 50
"""How soon a new agent sends a join request back to a member that contacted it, at most once per PROBE_MIN_US."""

SEARCH_PROBES_MAX = 8
"""The maximum number of join requests that a new agent sends per second. A handshake costs both ends milliseconds, so
thirty new agents on one machine could do nothing else. Any member either admits the agent or names a member that
can."""

ROUND_PER_AGENT_US = SECOND_US // 32
"""A new agent that waits for admission extends its rounds by this much per known agent, so that the members get about
32 requests per second from all waiting agents together."""

UNCONFIRMED_PROBES_MAX = 6
"""The maximum number of concurrent join requests from a member to unconfirmed addresses. The rest of the runtime's
limit on concurrent join requests (runtime/peers/mesh.py) is reserved for known agents."""

GATES_MAX = 16
"""The maximum number of join addresses sent to a new agent: three for each of five voters."""

_Placed = tuple[tuple[str, int], GateAddress]


class Admission:
    """Tracks peer addresses, and schedules join requests."""

    def __init__(
        self, node_id: str, *, form_at_once: bool, expect: int, can_vote: bool, remembers: Callable[[], str]
    ) -> None:
        """Start with no known addresses.

        `remembers` returns the id of the former cluster that this agent is trying to rejoin, or "" if there is none.
        """
        self._remembers = remembers
        self._node_id = node_id
        self._addresses: Addresses = {}
        self.formation = Formation(
            node_id, self._addresses, form_at_once=form_at_once, expect=expect, can_form=can_vote, remembers=remembers
        )
        self._admitting_until_us = 0
        """Until when the last response of a member that can admit agents counts as recent."""
        self._probe_boot_us = 0
        self._round_boot_us = 0
        """When the last round of join requests in a crowd began; 0 = never."""
        self._spent_boot_us = 0
        """When the rate limit of a member in a crowd allows a whole burst again."""
        self._looped: dict[tuple[str, int], int] = {}
        """When a join request to an address last reached this agent itself. Other machines may have that address too,
        such as that of a container network, so it is reported again and again. It must not count as untried."""
        self._is_hurried = False
        """True once this agent has shortened a round, to learn of its admission."""

    # Addresses

    def on_address_found(self, host: str, port: int, node_id: str, now_boot_us: int, *, joined: bool = False) -> None:
        """Add an address from mDNS or from the operator (`joined`), and schedule a join request to it soon."""
        self.learn(host, port, node_id, now_boot_us, confirmed=False)
        if known := self._addresses.get((host, port)):
            known.joined |= joined
            known.delay_us = PROBE_MIN_US
            known.next_boot_us = min(known.next_boot_us, now_boot_us + PROBE_MIN_US)
            self._probe_boot_us = min(self._probe_boot_us, known.next_boot_us)

    def learn(self, host: str, port: int, node_id: str, now_boot_us: int, *, confirmed: bool = True) -> None:
        """Add or refresh a peer address. A new address is tried immediately, and a known one keeps its backoff.

        `confirmed` is true if the address was reported by an agent that has the cluster key.
        """
        if node_id == self._node_id or not port:
            return
        known = self._addresses.get((host, port))
        if known is None:
            if not make_room(self._addresses, node_id, confirmed=confirmed):
                return
            known = self._addresses[host, port] = GateAddress(node_id, now_boot_us, named_boot_us=now_boot_us)
            known.probed_boot_us = self._looped.get((host, port), known.probed_boot_us)
            self._probe_boot_us = min(self._probe_boot_us, now_boot_us)
        known.node_id = node_id or known.node_id
        known.heard_boot_us = now_boot_us
        known.confirmed |= confirmed

    def next_wakeup(self, now: Instant, *, member: bool) -> int | None:
        """Return the monotonic time of the next join request, or of the decision to form a cluster."""
        wakeups = [self._probe_boot_us] if self._addresses else []
        if not member and self.formation.can_form:
            wakeups.append(self.formation.next_wakeup(now.boot_us))
        return min(wakeups, default=None)

    def probe(
        self,
        hello: Hello,
        is_in_touch: Callable[[str, int], bool],
        turn: Turn,
        *,
        is_outsider: Callable[[str], bool] = lambda _node_id: False,
        outsider_pause_us: int = SECOND_US,
        first_hosts: frozenset[str] = frozenset(),
        sought: frozenset[str] = frozenset(),
        members: int = 0,
        is_replica: bool = False,
    ) -> None:
        """Send the join requests that are due, skipping agents that are already reachable.

        `is_in_touch(node_id, since)` returns whether an agent is reachable. `since` is the time at which the address
        was discovered, or 0 if the address has already been tried. `is_outsider(node_id)` returns whether an agent is
        outside this member's cluster. In a crowd, such agents are contacted every `outsider_pause_us`, those on
        `first_hosts` first. `members` is the size of the cluster. If agents are `sought`, their new addresses and those
        on `first_hosts` come before all others.
        """
        now_us = turn.now.boot_us
        if now_us < self._probe_boot_us:
            return
        self._forget_expired(now_us)
        is_member = bool(hello.cluster)
        in_rounds = self.formation.is_crowd() and not is_member
        if in_rounds and now_us < self._next_round_boot_us(now_us):
            self._probe_boot_us = self._next_round_boot_us(now_us)
            return

        def is_preferred_outsider(item: _Placed) -> bool:
            (host, _), address = item
            return host in first_hosts and is_outsider(address.node_id)

        def is_urgent(item: _Placed) -> bool:
            (host, _), address = item
            return bool(sought) and address.is_unconfirmed and (address.node_id in sought or host in first_hosts)

        # Each limit keeps the first addresses of the list, so sort before it. The sorts are stable.
        due = self._take_due_addresses(is_in_touch, now_us)
        if is_member:
            due.sort(key=is_preferred_outsider, reverse=True)
            due = self._limit_outsiders(due, is_outsider, now_us, outsider_pause_us)
            due.sort(key=is_urgent, reverse=True)
            due = self._limit_unconfirmed(due, now_us)
            if members > SMALL:
                due.sort(key=is_urgent, reverse=True)  # the previous limit has moved unconfirmed addresses to the end
                due = self._limit_members(due, is_outsider, now_us, members, is_replica=is_replica)
        elif in_rounds:
            due = self._begin_search_round(due, now_us)
        else:
            due = due[:SEARCH_PROBES_MAX]

        for (host, port), address in due:
            turn.at_once(SendJoinRequest(host, port, hello))
            address.probed_boot_us, address.is_silent = now_us, True
            address.next_boot_us = now_us + address.delay_us
            delay_max_us = address.pause_max_us(now_us) if is_member else SECOND_US
            address.delay_us = min(delay_max_us, address.delay_us * 2)
        self._plan_next_probe(now_us, is_at_limit=not is_member and len(due) >= SEARCH_PROBES_MAX)

    def _forget_expired(self, now_us: int) -> None:
        expired = [place for place, address in self._addresses.items() if address.is_expired(now_us)]
        for place in expired:
            del self._addresses[place]
        self.formation.agents = {address.node_id for address in self._addresses.values() if address.node_id}

    def _take_due_addresses(self, is_in_touch: Callable[[str, int], bool], now_us: int) -> list[_Placed]:
        """Return the addresses that are due for a join request: untried ones first, then the least recently tried.

        The address of a reachable agent needs none, and is postponed to the next check.
        """
        # Align the checks of all reachable agents, or each of them would cause its own wake-up every second.
        look_boot_us = now_us + LOOK_US - (now_us - self.formation.looking_boot_us) % LOOK_US
        due = []
        for place, address in self._addresses.items():
            if address.next_boot_us > now_us:
                continue
            if address.node_id and is_in_touch(address.node_id, address.untried_since_boot_us):
                address.next_boot_us = look_boot_us
                address.delay_us = PROBE_MIN_US
                address.heard_boot_us = now_us
            else:
                due.append((place, address))
        due.sort(key=lambda item: item[1].probed_boot_us)
        return due

    def _plan_next_probe(self, now_us: int, *, is_at_limit: bool) -> None:
        """Set when `probe` acts next. A new agent that has used up SEARCH_PROBES_MAX waits for a whole second."""
        # Reachable agents are checked periodically. One that goes silent gets join requests from then on.
        self._probe_boot_us = now_us + LOOK_US
        if not is_at_limit:
            upcoming = (address.next_boot_us for address in self._addresses.values() if address.next_boot_us > now_us)
            self._probe_boot_us = min([self._probe_boot_us, *upcoming])

    def _waiting_round_us(self) -> int:
        """Return the time between two rounds of a new agent that waits for admission."""
        return _round_us(len(self.formation.agents))

    def _next_round_boot_us(self, now_us: int) -> int:
        pause_us = self._waiting_round_us() if now_us < self.formation.wait_until_us else SECOND_US
        return self._round_boot_us and self._round_boot_us + pause_us

    def _begin_search_round(self, due: list[_Placed], now_us: int) -> list[_Placed]:
        """Choose the addresses for one round of a new agent in a crowd. `due` has the least recently tried first.

        The most promising address is that of a member that can admit this agent. While no cluster is known, it is that
        of the agent that is expected to form one. All searching agents choose the same, so that agent sees them all.
        """
        if not due:
            return []
        self._round_boot_us = now_us
        if now_us < self.formation.wait_until_us:
            best = min(due, key=lambda item: (not item[1].has_cluster, not item[1].admits))
        else:
            best = min(
                due, key=lambda item: (item[1].is_silent, not self.formation.may_form(item[1].node_id), item[1].node_id)
            )
        has_contact = now_us < self.formation.wait_until_us or self.formation.others_forming(now_us)
        ordered = [best, *(item for item in due if item is not best)]
        return ordered[: JOINING_PROBES_MAX if has_contact else SEARCH_PROBES_MAX]

    def _limit_outsiders(
        self, due: list[_Placed], is_outsider: Callable[[str], bool], now_us: int, pause_us: int
    ) -> list[_Placed]:
        """Filter the due addresses of a member in a crowd: keep those of members, and only a few others."""
        if not self.formation.is_crowd():
            return due
        kept: list[_Placed] = []
        outsiders: list[_Placed] = []
        for place, address in due:
            group = outsiders if address.node_id and not address.joined and is_outsider(address.node_id) else kept
            group.append((place, address))
        if not outsiders or now_us < self._round_boot_us + pause_us:
            return kept
        self._round_boot_us = now_us
        return kept + outsiders[:JOINING_PROBES_MAX]

    def _limit_members(
        self, due: list[_Placed], is_outsider: Callable[[str], bool], now_us: int, members: int, *, is_replica: bool
    ) -> list[_Placed]:
        """In a large cluster, allow one request per round to other members, after a burst for all that are monitored.

        If the members are silent because they are overloaded, more requests would keep them so.
        """
        round_us, burst = _round_us(members), members if is_replica else SEARCH_PROBES_MAX
        self._spent_boot_us = max(self._spent_boot_us, now_us)
        outsiders = [item for item in due if is_outsider(item[1].node_id)]
        ours = [item for item in due if not is_outsider(item[1].node_id)]
        del ours[max(0, burst - (self._spent_boot_us - now_us) // round_us) :]
        self._spent_boot_us += round_us * len(ours)
        return ours + outsiders

    def _limit_unconfirmed(self, due: list[_Placed], now_us: int) -> list[_Placed]:
        """Filter the due addresses: keep all confirmed ones, and only a few unconfirmed ones."""
        under_way = sum(
            address.is_unconfirmed and now_us - address.probed_boot_us < PROBE_TIMEOUT_US
            for address in self._addresses.values()
        )
        strangers = [item for item in due if item[1].is_unconfirmed][: max(0, UNCONFIRMED_PROBES_MAX - under_way)]
        return [item for item in due if not item[1].is_unconfirmed] + strangers

    def on_join_response(self, host: str, port: int, profile: Profile, turn: Turn, *, cluster: str) -> None:
        """Mark an address as confirmed after it responded to a join request.

        `cluster` is the id of the responding agent's cluster, or "" if that agent has none.
        """
        if address := self._addresses.pop((host, port), None):
            self.formation.join_answered |= address.joined
            address.node_id, address.confirmed, address.heard_boot_us = profile.node_id, True, turn.now.boot_us
            address.delay_us, address.has_cluster = min(address.delay_us, SECOND_US), bool(cluster)
            address.admits, address.is_silent = profile.can_vote, False
            if cluster and profile.can_vote:
                self._admitting_until_us = turn.now.boot_us + 2 * self._waiting_round_us()
            if profile.node_id != self._node_id:
                self._addresses[host, port] = address
            else:
                recent = list(self._looped.items())[-ADDRESSES_PER_AGENT_MAX:]
                self._looped = {**dict(recent), (host, port): address.probed_boot_us}
        self.learn(profile.endpoint.host or host, profile.endpoint.gate_port, profile.node_id, turn.now.boot_us)

    # Searching for a cluster

    def on_newcomer(self, profile: Profile, remembers: str, now_boot_us: int) -> None:
        """Record another agent that is searching for a cluster. `remembers` is its former cluster, or ""."""
        if profile.node_id == self._node_id:
            return  # the address leads back to this machine, as that of a container network can
        self.formation.on_newcomer(profile, remembers, now_boot_us)
        for host in hosts_of(profile):
            self.learn(host, profile.endpoint.gate_port, profile.node_id, now_boot_us)

    def on_being_admitted(self, host: str, port: int, now_boot_us: int) -> None:
        """In a crowd, ask the member that is admitting this agent again soon, but only the first time.

        The members connect to a new member at once, and it rejects them until it has learned of its admission.
        """
        if self.formation.is_crowd() and not self._is_hurried and (known := self._addresses.get((host, port))):
            self._is_hurried = True
            known.next_boot_us = self._probe_boot_us = now_boot_us + PROBE_MIN_US
            self._round_boot_us = 0

    def on_referral(self, gate: Endpoint, now_boot_us: int, *, to_member: bool) -> None:
        """Add an address from another agent's response. With `to_member`, a member there can admit new agents."""
        self.learn(gate.host, gate.gate_port, "", now_boot_us)
        if to_member and (known := self._addresses.get((gate.host, gate.gate_port))):
            known.has_cluster = known.admits = True

    def on_member_join_request(self, profile: Profile, now_boot_us: int) -> None:
        """Handle a join request that a cluster member sent to this agent while this agent has no cluster.

        This agent postpones forming its own cluster, and schedules a join request to that member.
        """
        self.formation.on_cluster_reported(now_boot_us)
        for host in hosts_of(profile):
            self._call_back(host, profile, now_boot_us)

    def _call_back(self, host: str, profile: Profile, now_boot_us: int) -> None:
        place = host, profile.endpoint.gate_port
        self.learn(*place, profile.node_id, now_boot_us)
        if known := self._addresses.get(place):
            soon = max(now_boot_us + PROBE_BACK_US, known.probed_boot_us + PROBE_MIN_US)
            known.delay_us, known.has_cluster, known.admits = PROBE_MIN_US, True, profile.can_vote
            known.next_boot_us = min(known.next_boot_us, soon)
            self._probe_boot_us = min(self._probe_boot_us, known.next_boot_us)

    def on_cluster_formed(self, now_boot_us: int) -> None:
        """Contact the waiting agents immediately after this agent has formed a cluster, instead of waiting for their
        retries."""
        waiting = sorted(self._addresses.values(), key=lambda address: address.next_boot_us)[:SEARCH_PROBES_MAX]
        for address in waiting:
            address.next_boot_us, address.delay_us = now_boot_us, PROBE_MIN_US
        self._probe_boot_us = now_boot_us

    def answer_as_newcomer(self, profile: Profile, asker: str, now_boot_us: int) -> Wait:
        """Build the response to a join request while this agent has no cluster.

        The response lists the other agents that are searching for a cluster, so that they find each other. Without the
        list, two agents that know only this agent would each form a cluster. In a crowd, where the other agent may
        not come across a member in time, the response lists the members that have responded to this agent instead.
        """
        why = "looking for a cluster too"
        if self.formation.is_crowd() and (members := self._responding_members(now_boot_us)):
            return Wait(profile, "", why, gates=members, led=True, remembers=self._remembers())
        others = self.formation.others_forming(now_boot_us).keys() - {asker}
        gates = [Endpoint(*place, 0, 0) for place, address in self._addresses.items() if address.node_id in others]
        return Wait(profile, "", why, gates=tuple(gates[:GATES_MAX]), remembers=self._remembers())

    def _responding_members(self, now_boot_us: int) -> tuple[Endpoint, ...]:
        """Return the join addresses of the members that can admit agents, if one has just responded to this agent.

        Reports from other new agents do not count, or they would keep each other waiting for a cluster that is gone.
        """
        if now_boot_us >= self._admitting_until_us:
            return ()
        places = [place for place, address in self._addresses.items() if address.has_cluster and address.admits]
        return tuple(Endpoint(*place, 0, 0) for place in places[:GATES_MAX])


def outsider_pause_us(members: int, *, is_led: bool) -> int:
    """Return how often a member other than the leader contacts agents outside its cluster, in a crowd.

    New agents contact the cluster by themselves, and only the leader merges clusters. So the members together send only
    a few requests per second. Without a leader they send more, because their cluster may have dissolved.
    """
    return max(PROBE_MAX_US, members * SECOND_US) if is_led else max(SECOND_US, members // SMALL * SECOND_US)


def _round_us(agents: int) -> int:
    return max(SECOND_US, agents * ROUND_PER_AGENT_US)


def refusal_text(message: Refused) -> str:
    """Format the message for the operator when a member has rejected this agent's join request."""
    if message.why == REMOVED:  # also the normal result of `meshcron leave`
        name = "If another machine has taken its name, choose another name too"
        return f"this agent is no longer a member: {REMOVED}. {name}"
    return f"a member refuses this agent: {message.why}"
