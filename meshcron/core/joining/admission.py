"""Peer discovery and bootstrap: agents with the same key probe known addresses, then join a cluster or form one.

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
from meshcron.core.ledger.voters import SMALL
from meshcron.core.members.places import hosts_of
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant
from meshcron.formats.messages import REMOVED, Endpoint, Hello, Profile, Refused, Wait

SEARCH_US = 2 * SECOND_US
"""How long a new agent with a key searches for other agents before it forms a cluster."""

REJOIN_SEARCH_US = 600 * SECOND_US
"""How long an agent without a log searches for its former cluster before it forms a new one. After a power cut it may
be the first machine back. If it formed a cluster, it would lose its node id and its runs when the others return. The
value is longer than machines and switches take to boot."""

LOOK_US = SECOND_US
"""The interval at which this agent checks that the agents at known addresses are reachable."""

PROBE_BACK_US = SECOND_US // 50
"""How soon a new agent sends a join request back to a member that contacted it, at most once per PROBE_MIN_US."""

FORMING_US = 3 * SECOND_US // 2
"""How long after its last join request a new agent counts as still searching for a cluster."""

WAIT_US = 3 * SECOND_US
"""How long a new agent refrains from forming a cluster after it learns of an existing one."""

SEARCH_PROBES_MAX = 8
"""The maximum number of join requests that a new agent sends per second. A handshake costs both ends milliseconds, so
thirty new agents on one machine could do nothing else. Any member either admits the agent or names a member that
can."""

JOINING_PROBES_MAX = 2
"""The join requests of one round in a crowd. A new agent sends one to the most promising address, and one to the least
recently tried address."""

ROUND_PER_AGENT_US = SECOND_US // 32
"""A new agent that waits for admission extends its rounds by this much per known agent, so that the members get about
32 requests per second from all waiting agents together."""

RANK_MAX = 10
"""In a crowd, a new agent searches one more second for each announced agent with a lower node id, up to this many. It
cannot contact them all, and one of them probably forms the cluster."""

CROWD_WAIT_US = 25 * SECOND_US
"""How long a new agent in a crowd refrains from forming a cluster after it learns of one, or while most of its join
requests time out. The others are then probably overloaded, and a second cluster would add to their load."""

STALL_US = 2 * PROBE_MIN_US
"""A searching agent wakes up every PROBE_MIN_US. Time beyond this limit is a stall, and does not count as search."""

UNCONFIRMED_PROBES_MAX = 6
"""The maximum number of concurrent join requests from a member to unconfirmed addresses. The rest of the runtime's
limit on concurrent join requests (runtime/peers/mesh.py) is reserved for known agents."""

GATES_MAX = 16
"""The maximum number of join addresses sent to a new agent: three for each of five voters. The first release reads only
the first five."""

_Placed = tuple[tuple[str, int], GateAddress]


class Admission:
    """Tracks peer addresses, schedules join requests, and decides when this agent forms a new cluster."""

    def __init__(
        self, node_id: str, *, form_at_once: bool, expect: int, can_vote: bool, remembers: Callable[[], str]
    ) -> None:
        """Start with no known addresses.

        `remembers` returns the id of the former cluster that this agent is trying to rejoin, or "" if there is none.
        """
        self._remembers = remembers
        self._node_id = node_id
        self._form_at_once = form_at_once
        self._expect = expect
        self.can_form = can_vote
        self._addresses: Addresses = {}
        self._forming: dict[str, tuple[int, bool]] = {}
        """The other agents that are searching for a cluster, by node id: (time of last contact, whether it could form
        one)."""
        self._join_answered = False
        """True once an address configured with --join has responded, even if it is this agent's own."""
        self._looking_boot_us = 0
        self._awake_boot_us = 0
        self._wait_until_us = 0
        self._admitting_until_us = 0
        """Until when the last response of a member that can admit agents counts as recent."""
        self._probe_boot_us = 0
        self._agents: set[str] = set()
        """The node ids at the known addresses, as of the last `probe`."""
        self._round_boot_us = 0
        """When the last round of join requests in a crowd began; 0 = never."""
        self._spent_boot_us = 0
        """When the rate limit of a member in a crowd allows a whole burst again."""
        self._looped: dict[tuple[str, int], int] = {}
        """When a join request to an address last reached this agent itself. Other machines may have that address too,
        such as that of a container network, so it is reported again and again. It must not count as untried."""
        self._is_hurried = False
        """True once this agent has shortened a round, to learn of its admission."""

    def start(self, now_boot_us: int) -> None:
        self._looking_boot_us = self._awake_boot_us = now_boot_us

    def discount_stall(self, now_boot_us: int) -> None:
        """Extend the search for a cluster by the time in which this agent could not listen, as on a busy machine."""
        stall_us = now_boot_us - self._awake_boot_us - STALL_US
        if stall_us > 0:
            self._looking_boot_us += stall_us
            if self._wait_until_us > self._awake_boot_us:
                self._wait_until_us += stall_us
        self._awake_boot_us = now_boot_us

    # Addresses

    def found(self, host: str, port: int, node_id: str, now_boot_us: int, *, joined: bool = False) -> None:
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
        if not member and self.can_form:
            ready = self._ready_boot_us()
            wakeups += [ready] if ready > now.boot_us else []
            wakeups.append(self._awake_boot_us + PROBE_MIN_US)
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
        members: int = 0,
        is_replica: bool = False,
    ) -> None:
        """Send the join requests that are due, skipping agents that are already reachable.

        `is_in_touch(node_id, since)` returns whether an agent is reachable. `since` is the time at which the address
        was discovered, or 0 if the address has already been tried. `is_outsider(node_id)` returns whether an agent is
        outside this member's cluster. In a crowd, such agents are contacted every `outsider_pause_us`, those on
        `first_hosts` first. `members` is the size of the cluster.
        """
        now_us = turn.now.boot_us
        if now_us < self._probe_boot_us:
            return
        for place in [place for place, one in self._addresses.items() if one.is_expired(now_us)]:
            del self._addresses[place]
        self._agents = {one.node_id for one in self._addresses.values() if one.node_id}
        in_rounds = self._is_crowd() and not hello.cluster
        if in_rounds and now_us < self._next_round_boot_us(now_us):
            self._probe_boot_us = self._next_round_boot_us(now_us)
            return
        # Align the checks of all reachable agents, or each of them would cause its own wake-up every second.
        look_boot_us = now_us + LOOK_US - (now_us - self._looking_boot_us) % LOOK_US
        due = []
        for place, one in self._addresses.items():
            if one.next_boot_us > now_us:
                continue
            if one.node_id and is_in_touch(one.node_id, one.untried_since_boot_us):
                one.next_boot_us, one.delay_us, one.heard_boot_us = look_boot_us, PROBE_MIN_US, now_us
            else:
                due.append((place, one))
        # Untried addresses come first.
        due.sort(key=lambda item: item[1].probed_boot_us)
        if hello.cluster:
            due.sort(key=lambda item: not (item[0][0] in first_hosts and is_outsider(item[1].node_id)))
            due = self._limit_unconfirmed(self._limit_outsiders(due, is_outsider, now_us, outsider_pause_us), now_us)
            if members > SMALL:
                due = self._limit_members(due, is_outsider, now_us, members, is_replica=is_replica)
        else:
            due = self._search_round(due, now_us) if in_rounds else due[:SEARCH_PROBES_MAX]
        for (host, port), one in due:
            turn.at_once(SendJoinRequest(host, port, hello))
            one.probed_boot_us, one.is_silent = now_us, True
            one.next_boot_us = now_us + one.delay_us
            one.delay_us = min(one.pause_max_us(now_us) if hello.cluster else SECOND_US, one.delay_us * 2)
        # Reachable agents are checked periodically. One that goes silent gets join requests from then on.
        soon = now_us + LOOK_US
        coming = (one.next_boot_us for one in self._addresses.values() if one.next_boot_us > now_us)
        self._probe_boot_us = min([soon, *coming]) if len(due) < SEARCH_PROBES_MAX or hello.cluster else soon

    def _is_crowd(self) -> bool:
        """Whether more agents are known than a small cluster has. Contacting them all would be quadratic in total."""
        return len(self._agents) > SMALL

    def _waiting_round_us(self) -> int:
        """Return the time between two rounds of a new agent that waits for admission."""
        return _round_us(len(self._agents))

    def _next_round_boot_us(self, now_us: int) -> int:
        pause_us = self._waiting_round_us() if now_us < self._wait_until_us else SECOND_US
        return self._round_boot_us and self._round_boot_us + pause_us

    def _search_round(self, due: list[_Placed], now_us: int) -> list[_Placed]:
        """Choose the addresses for one round of a new agent in a crowd. `due` has the least recently tried first.

        The most promising address is that of a member that can admit this agent. While no cluster is known, it is that
        of the agent that is expected to form one. All searching agents choose the same, so that agent sees them all.
        """
        if not due:
            return []
        self._round_boot_us = now_us
        if now_us < self._wait_until_us:
            best = min(due, key=lambda item: (not item[1].has_cluster, not item[1].admits))
        else:
            best = min(due, key=lambda item: (item[1].is_silent, not self._may_form(item[1].node_id), item[1].node_id))
        has_contact = now_us < self._wait_until_us or self._others_forming(now_us)
        ordered = [best, *(item for item in due if item is not best)]
        return ordered[: JOINING_PROBES_MAX if has_contact else SEARCH_PROBES_MAX]

    def _may_form(self, node_id: str) -> bool:
        """Whether another agent could form a cluster. That is assumed until it says otherwise."""
        return bool(node_id) and self._forming.get(node_id, (0, True))[1]

    def _limit_outsiders(
        self, due: list[_Placed], is_outsider: Callable[[str], bool], now_us: int, pause_us: int
    ) -> list[_Placed]:
        """Filter the due addresses of a member in a crowd: keep those of members, and only a few others."""
        if not self._is_crowd():
            return due
        kept: list[_Placed] = []
        outsiders: list[_Placed] = []
        for place, one in due:
            (outsiders if one.node_id and not one.joined and is_outsider(one.node_id) else kept).append((place, one))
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
            one.is_unconfirmed and now_us - one.probed_boot_us < PROBE_TIMEOUT_US for one in self._addresses.values()
        )
        strangers = [item for item in due if item[1].is_unconfirmed][: max(0, UNCONFIRMED_PROBES_MAX - under_way)]
        return [item for item in due if not item[1].is_unconfirmed] + strangers

    def answered(self, host: str, port: int, profile: Profile, turn: Turn, *, cluster: str) -> None:
        """Mark an address as confirmed after it responded to a join request.

        `cluster` is the id of the responding agent's cluster, or "" if that agent has none.
        """
        if one := self._addresses.pop((host, port), None):
            self._join_answered |= one.joined
            one.node_id, one.confirmed, one.heard_boot_us = profile.node_id, True, turn.now.boot_us
            one.delay_us, one.has_cluster = min(one.delay_us, SECOND_US), bool(cluster)
            one.admits, one.is_silent = profile.can_vote, False
            if cluster and profile.can_vote:
                self._admitting_until_us = turn.now.boot_us + 2 * self._waiting_round_us()
            if profile.node_id != self._node_id:
                self._addresses[host, port] = one
            else:
                recent = list(self._looped.items())[-ADDRESSES_PER_AGENT_MAX:]
                self._looped = {**dict(recent), (host, port): one.probed_boot_us}
        self.learn(profile.endpoint.host or host, profile.endpoint.gate_port, profile.node_id, turn.now.boot_us)

    # Searching for a cluster

    def heard_newcomer(self, profile: Profile, remembers: str, now_boot_us: int) -> None:
        """Record another agent that is searching for a cluster, and whether that agent could form a new one.

        `remembers` is the id of the former cluster that the other agent wants to rejoin, or "". An agent with a former
        cluster is not expected to form a new one, unless this agent has a former cluster too.
        """
        if profile.node_id == self._node_id:
            return  # the address leads back to this machine, as that of a container network can
        may_form = profile.can_vote and (not remembers or bool(self._remembers()))
        self._forming[profile.node_id] = now_boot_us, may_form
        for host in hosts_of(profile):
            self.learn(host, profile.endpoint.gate_port, profile.node_id, now_boot_us)

    def heard_of_cluster(self, now_boot_us: int) -> None:
        """Postpone forming a cluster, because another agent has reported an existing one."""
        self._wait_until_us = now_boot_us + (CROWD_WAIT_US if self._is_crowd() else WAIT_US)

    def being_admitted(self, host: str, port: int, now_boot_us: int) -> None:
        """In a crowd, ask the member that is admitting this agent again soon, but only the first time.

        The members connect to a new member at once, and it rejects them until it has learned of its admission.
        """
        if self._is_crowd() and not self._is_hurried and (known := self._addresses.get((host, port))):
            self._is_hurried = True
            known.next_boot_us = self._probe_boot_us = now_boot_us + PROBE_MIN_US
            self._round_boot_us = 0

    def referred(self, gate: Endpoint, now_boot_us: int, *, to_member: bool) -> None:
        """Add an address from another agent's response. With `to_member`, a member there can admit new agents."""
        self.learn(gate.host, gate.gate_port, "", now_boot_us)
        if to_member and (known := self._addresses.get((gate.host, gate.gate_port))):
            known.has_cluster = known.admits = True

    def called(self, profile: Profile, now_boot_us: int) -> None:
        """Handle a join request that a cluster member sent to this agent while this agent has no cluster.

        This agent postpones forming its own cluster, and schedules a join request to that member.
        """
        self.heard_of_cluster(now_boot_us)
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

    def formed(self, now_boot_us: int) -> None:
        """Contact the waiting agents immediately after this agent has formed a cluster, instead of waiting for their
        retries."""
        waiting = sorted(self._addresses.values(), key=lambda one: one.next_boot_us)[:SEARCH_PROBES_MAX]
        for one in waiting:
            one.next_boot_us, one.delay_us = now_boot_us, PROBE_MIN_US
        self._probe_boot_us = now_boot_us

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
        if self._is_unanswered() and now_boot_us < self._looking_boot_us + CROWD_WAIT_US:
            return False
        forming = self._others_forming(now_boot_us)
        if len(forming) + 1 < self._expect:
            return False
        return all(self._node_id < other for other, able in forming.items() if able)

    def _is_unanswered(self) -> bool:
        """Whether this agent is in a crowd, and too few have responded to tell that the crowd has no cluster."""
        if not self._is_crowd():
            return False
        silent = {one.node_id for one in self._addresses.values() if one.is_silent} - self._forming.keys()
        return len(self._forming) <= max(len(silent), JOINING_PROBES_MAX)

    def _waits_for_join(self) -> bool:
        """Whether this agent must keep waiting for the cluster configured with --join, instead of forming its own.

        The wait ends when a --join address responds, or when another agent without a cluster is discovered.
        """
        is_told = any(one.joined for one in self._addresses.values())
        return is_told and not self._join_answered and not self._forming and not self._remembers()

    def _ready_boot_us(self) -> int:
        look_us = REJOIN_SEARCH_US if self._remembers() else SEARCH_US
        if self._is_crowd():
            look_us += SECOND_US * min(
                RANK_MAX, sum(one < self._node_id and self._may_form(one) for one in self._agents)
            )
        return max(self._looking_boot_us + look_us, self._wait_until_us)

    def _others_forming(self, now_boot_us: int) -> dict[str, bool]:
        """Return the other agents that are currently searching for a cluster, and whether each could form one."""
        return {one: able for one, (seen, able) in self._forming.items() if now_boot_us - seen <= FORMING_US}

    def answer_as_newcomer(self, profile: Profile, asker: str, now_boot_us: int) -> Wait:
        """Build the response to a join request while this agent has no cluster.

        The response lists the other agents that are searching for a cluster, so that they find each other. Without the
        list, two agents that know only this agent would each form a cluster. In a crowd, where the other agent may
        not come across a member in time, the response lists the members that have responded to this agent instead.
        """
        why = "looking for a cluster too"
        if self._is_crowd() and (members := self._responding_members(now_boot_us)):
            return Wait(profile, "", why, gates=members, led=True, remembers=self._remembers())
        others = self._others_forming(now_boot_us).keys() - {asker}
        gates = [Endpoint(*place, 0, 0) for place, one in self._addresses.items() if one.node_id in others]
        return Wait(profile, "", why, gates=tuple(gates[:GATES_MAX]), remembers=self._remembers())

    def _responding_members(self, now_boot_us: int) -> tuple[Endpoint, ...]:
        """Return the join addresses of the members that can admit agents, if one has just responded to this agent.

        Reports from other new agents do not count, or they would keep each other waiting for a cluster that is gone.
        """
        if now_boot_us >= self._admitting_until_us:
            return ()
        places = [place for place, one in self._addresses.items() if one.has_cluster and one.admits]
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
        return f"this agent is no longer a member: {REMOVED}"
    return f"a member refuses this agent: {message.why}"
