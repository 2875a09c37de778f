"""How agents with one key find each other: they look around, then join a cluster or form one.

Addresses are only hints. Who belongs to the cluster is a committed entry; a gate only tells where to ask.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

from msgspec import Struct

from meshcron.core.effects import SendJoinRequest
from meshcron.core.members.places import hosts_of
from meshcron.core.turn import Turn
from meshcron.domain.model import SECOND_US, Instant
from meshcron.formats.messages import Endpoint, Hello, Profile, Refused, Wait

LOOK_AROUND_US = 2 * SECOND_US
"""How long a newcomer with a key looks for others before it forms a cluster."""

MISS_US = 600 * SECOND_US
"""How long an agent without a log looks for its former cluster before it forms a new one. After a power cut it may be
the first that is back. If it formed a cluster, it would lose its node id, and with it its runs, once the others are
back. Ours is longer than machines and switches take to start."""

KNOCK_MIN_US = SECOND_US // 4
LOOK_US = SECOND_US
"""How often this agent checks that it hears the agents at known addresses."""

KNOCK_BACK_US = SECOND_US // 50
"""How soon a newcomer knocks at the gate of a member that has knocked at its own, unless it did so within
KNOCK_MIN_US."""

KNOCK_MAX_US = 15 * SECOND_US
"""The longest time between two knocks at a gate that does not lead anywhere: mDNS announces the dead for 75 minutes. At
an address that anybody may have invented, the time becomes an eighth of the gate's silence."""

FORMING_US = 3 * SECOND_US // 2
"""How long after its last knock a newcomer counts as looking for a cluster."""

WAIT_US = 3 * SECOND_US
"""How long a newcomer that has heard of a cluster forms none of its own."""

NEWCOMERS_KNOCKS_MAX = 8
"""How many gates a newcomer knocks at in one second. A handshake costs both ends milliseconds, and thirty newcomers on
one machine would do nothing else. Any gate of a cluster lets a newcomer in or names a gate that does."""

JOINING_KNOCKS_MAX = 2
"""How many once a cluster has answered, where more than NEWCOMERS_KNOCKS_MAX wait for a knock: one at a member, which
tells when this agent is one too, and one at whoever was not tried for longest."""

ADDRESSES_MAX = 1000
"""How many addresses are remembered. A new address takes the place of a stranger's: nobody needs more on mDNS."""

ADDRESSES_OF_ONE_MAX = 8
"""How many addresses of one agent are remembered: as many as one announcement may name. Older ones are of earlier
starts, on other ports."""

STRANGER_FORGOTTEN_US = 75 * 60 * SECOND_US
"""How long after its last announcement an address is forgotten that nobody has vouched for: mDNS announces the dead for
so long."""

FORGOTTEN_US = 24 * 3600 * SECOND_US
"""How long an address is remembered at which an agent with the key was: a network that was cut for a night heals by
itself."""

STRANGERS_AT_ONCE = 6
"""How many addresses that anybody may have invented a member knocks at together. The other knocks that may be under way
at once (runtime/peers/mesh.py, KNOCKS_MAX) are left for known agents."""

GATES_MAX = 16
"""How many addresses of gates a newcomer is told: three for each of five voters. An agent of the first release reads
the first five."""

KNOCK_TAKES_US = 2 * SECOND_US
"""How long a knock waits for its answer (net/sockets/curve.py, handshake_ms)."""


class GateAddress(Struct):
    """An address where a gate may be."""

    node_id: str = ""
    next_boot_us: int = 0
    heard_boot_us: int = 0
    """When another agent last named this address, or its own agent was last heard."""
    delay_us: int = KNOCK_MIN_US
    knocked_boot_us: int = -KNOCK_TAKES_US
    named_boot_us: int = 0
    """When this address was first named."""
    vouched: bool = False
    """An agent that has the key has answered at this address, or has named it."""
    joined: bool = False
    """The operator named this address. It is never forgotten."""
    has_cluster: bool = False
    """The last answer came from a member of a cluster."""

    @property
    def untried_since_boot_us(self) -> int:
        """Since when this address is known without a knock at it; 0 = there was a knock."""
        return self.named_boot_us if self.knocked_boot_us < 0 else 0

    @property
    def is_strange(self) -> bool:
        """Whether anybody on the network may have invented this address."""
        return not self.vouched and not self.joined

    def pause_max_us(self, now_boot_us: int) -> int:
        """The longest time between two knocks of a member. It grows at a stranger's address that stays silent."""
        return max(KNOCK_MAX_US, (now_boot_us - self.heard_boot_us) // 8 if self.is_strange else 0)

    def is_forgotten(self, now_boot_us: int) -> bool:
        kept_us = STRANGER_FORGOTTEN_US if self.is_strange else FORGOTTEN_US
        return not self.joined and now_boot_us - self.heard_boot_us > kept_us


_Placed = tuple[tuple[str, int], GateAddress]


class Admission:
    """This agent's way into a cluster, and what it does at its own gate before it is in one."""

    def __init__(
        self, node_id: str, *, form_at_once: bool, expect: int, can_vote: bool, remembers: Callable[[], str]
    ) -> None:
        """`remembers`: the cluster of which this agent was a member before, without its log; "" = none."""
        self._remembers = remembers
        self._node_id = node_id
        self._form_at_once = form_at_once
        self._expect = expect
        self._can_vote = can_vote
        self._addresses: dict[tuple[str, int], GateAddress] = {}
        self._forming: dict[str, tuple[int, bool]] = {}
        """Other agents that look for a cluster, by node id: when each was heard, and whether it could form one."""
        self._join_answered = False
        """An address that the operator named has answered; it may be this agent's own."""
        self._looking_boot_us = 0
        self._wait_until_us = 0
        self._knock_boot_us = 0

    def start(self, now_boot_us: int) -> None:
        self._looking_boot_us = now_boot_us

    # addresses

    def found(self, host: str, port: int, node_id: str, now_boot_us: int, *, joined: bool = False) -> None:
        """Discovery or the operator (`joined`) says that a gate is at this address. Try it soon."""
        self.learn(host, port, node_id, now_boot_us, vouched=False)
        if known := self._addresses.get((host, port)):
            known.joined |= joined
            known.delay_us = KNOCK_MIN_US
            known.next_boot_us = min(known.next_boot_us, now_boot_us + KNOCK_MIN_US)
            self._knock_boot_us = min(self._knock_boot_us, known.next_boot_us)

    def learn(self, host: str, port: int, node_id: str, now_boot_us: int, *, vouched: bool = True) -> None:
        """A gate may be at this address. A new address is tried at once, a known one when its time comes. `vouched`:
        the agent that names it has the key."""
        if node_id == self._node_id or not port:
            return
        known = self._addresses.get((host, port))
        if known is None:
            if not self._make_room(node_id, vouched=vouched):
                return
            known = self._addresses[host, port] = GateAddress(node_id, now_boot_us, named_boot_us=now_boot_us)
            self._knock_boot_us = min(self._knock_boot_us, now_boot_us)
        known.node_id = node_id or known.node_id
        known.heard_boot_us = now_boot_us
        known.vouched |= vouched

    def _make_room(self, node_id: str, *, vouched: bool) -> bool:
        """Where there are too many addresses, forget an older one of this agent, or the oldest stranger's. Returns
        False where the new address finds no room."""
        places = [place for place, one in self._addresses.items() if not one.joined]
        same = [place for place in places if node_id and self._addresses[place].node_id == node_id]
        if len(same) >= ADDRESSES_OF_ONE_MAX:
            del self._addresses[min(same, key=self._worth)]
        elif len(self._addresses) >= ADDRESSES_MAX:
            less = [place for place in places if vouched or self._addresses[place].is_strange]
            if not less:
                return False
            del self._addresses[min(less, key=self._worth)]
        return True

    def _worth(self, place: tuple[str, int]) -> tuple[bool, int]:
        """The worth of an address: the least worthy is forgotten first, and of equals the one that has not answered for
        longest."""
        one = self._addresses[place]
        return one.vouched, one.heard_boot_us

    def next_wakeup(self, now: Instant, *, member: bool) -> int | None:
        """The time of the next knock, or the moment to form a cluster."""
        wishes = [self._knock_boot_us] if self._addresses else []
        if not member and self._can_vote:
            ready = self._ready_boot_us()
            wishes.append(ready if ready > now.boot_us else now.boot_us + KNOCK_MIN_US)
        return min(wishes, default=None)

    def knock(self, hello: Hello, is_in_touch: Callable[[str, int], bool], turn: Turn) -> None:
        """Knock at addresses where an agent may be that we are not in touch with. `is_in_touch` gets its node id, and
        since when the address is untried (0 = it was tried)."""
        now_us = turn.now.boot_us
        if now_us < self._knock_boot_us:
            return
        for place in [place for place, one in self._addresses.items() if one.is_forgotten(now_us)]:
            del self._addresses[place]
        # The same moments for all who are heard, or each of them would wake this agent once a second.
        look_boot_us = now_us + LOOK_US - (now_us - self._looking_boot_us) % LOOK_US
        due = []
        for place, one in self._addresses.items():
            if one.next_boot_us > now_us:
                continue
            if one.node_id and is_in_touch(one.node_id, one.untried_since_boot_us):
                one.next_boot_us, one.delay_us, one.heard_boot_us = look_boot_us, KNOCK_MIN_US, now_us
            else:
                due.append((place, one))
        # Who was not tried yet comes before who was.
        due.sort(key=lambda item: item[1].knocked_boot_us)
        at_once = NEWCOMERS_KNOCKS_MAX
        if len(due) > at_once and now_us < self._wait_until_us:
            at_once = JOINING_KNOCKS_MAX
            due.sort(key=lambda item: not item[1].has_cluster)
            due = [due[0], min(due[1:], key=lambda item: item[1].knocked_boot_us)]
        due = self._some_strangers(due, now_us) if hello.cluster else due[:at_once]
        for (host, port), one in due:
            turn.at_once(SendJoinRequest(host, port, hello))
            one.knocked_boot_us = now_us
            one.next_boot_us = now_us + one.delay_us
            one.delay_us = min(one.pause_max_us(now_us) if hello.cluster else SECOND_US, one.delay_us * 2)
        # One that is heard is looked at now and then; whoever falls silent is knocked at from then on.
        soon = now_us + LOOK_US
        coming = (one.next_boot_us for one in self._addresses.values() if one.next_boot_us > now_us)
        self._knock_boot_us = min([soon, *coming]) if len(due) < at_once or hello.cluster else soon

    def _some_strangers(self, due: list[_Placed], now_us: int) -> list[_Placed]:
        """All due addresses that an agent with the key has vouched for, and a few of the others."""
        under_way = sum(
            one.is_strange and now_us - one.knocked_boot_us < KNOCK_TAKES_US for one in self._addresses.values()
        )
        strangers = [item for item in due if item[1].is_strange][: max(0, STRANGERS_AT_ONCE - under_way)]
        return [item for item in due if not item[1].is_strange] + strangers

    def answered(self, host: str, port: int, profile: Profile, turn: Turn, *, cluster: str) -> None:
        """A gate has answered, and told its agent and the cluster of that agent ("" = none)."""
        if one := self._addresses.pop((host, port), None):
            self._join_answered |= one.joined
            one.node_id, one.vouched, one.heard_boot_us = profile.node_id, True, turn.now.boot_us
            one.delay_us, one.has_cluster = min(one.delay_us, SECOND_US), bool(cluster)
            if profile.node_id != self._node_id:
                self._addresses[host, port] = one
        self.learn(profile.endpoint.host or host, profile.endpoint.gate_port, profile.node_id, turn.now.boot_us)

    # looking for a cluster

    def heard_newcomer(self, profile: Profile, remembers: str, now_boot_us: int) -> None:
        """Another newcomer looks for a cluster. If it remembers a former cluster, it counts as able to form a new one
        only where this agent remembers one, too."""
        if profile.node_id == self._node_id:
            return  # an address that leads to this machine itself, as that of a container network
        may_form = profile.can_vote and (not remembers or bool(self._remembers()))
        self._forming[profile.node_id] = now_boot_us, may_form
        for host in hosts_of(profile):
            self.learn(host, profile.endpoint.gate_port, profile.node_id, now_boot_us)

    def heard_of_cluster(self, now_boot_us: int) -> None:
        """Another agent has told of a cluster. Form none of our own."""
        self._wait_until_us = now_boot_us + WAIT_US

    def called(self, profile: Profile, now_boot_us: int) -> None:
        """A member of a cluster knocks at our gate. Form no cluster, and knock at its gate."""
        self.heard_of_cluster(now_boot_us)
        for host in hosts_of(profile):
            self._call_back(host, profile, now_boot_us)

    def _call_back(self, host: str, profile: Profile, now_boot_us: int) -> None:
        place = host, profile.endpoint.gate_port
        self.learn(*place, profile.node_id, now_boot_us)
        if known := self._addresses.get(place):
            soon = max(now_boot_us + KNOCK_BACK_US, known.knocked_boot_us + KNOCK_MIN_US)
            known.delay_us = KNOCK_MIN_US
            known.next_boot_us = min(known.next_boot_us, soon)
            self._knock_boot_us = min(self._knock_boot_us, known.next_boot_us)

    def formed(self, now_boot_us: int) -> None:
        """This agent has formed a cluster. Tell those that looked around with it now, and not when they knock again."""
        waiting = sorted(self._addresses.values(), key=lambda one: one.next_boot_us)[:NEWCOMERS_KNOCKS_MAX]
        for one in waiting:
            one.next_boot_us, one.delay_us = now_boot_us, KNOCK_MIN_US
        self._knock_boot_us = now_boot_us

    def should_form(self, now_boot_us: int) -> bool:
        """Whether this newcomer forms a cluster now: there is none to join, and of those that look for one it has the
        lowest id."""
        if not self._can_vote:
            return False
        if self._form_at_once:
            return True
        if self._waits_for_join():
            return False
        if now_boot_us < self._ready_boot_us():
            return False
        forming = self._others_forming(now_boot_us)
        if len(forming) + 1 < self._expect:
            return False
        return all(self._node_id < other for other, able in forming.items() if able)

    def _waits_for_join(self) -> bool:
        """Whether this agent waits for a cluster that the operator named: nobody has answered for it yet, and nobody
        else looks for one. The agent was not started to form a cluster of its own."""
        is_told = any(one.joined for one in self._addresses.values())
        return is_told and not self._join_answered and not self._forming and not self._remembers()

    def _ready_boot_us(self) -> int:
        look_us = MISS_US if self._remembers() else LOOK_AROUND_US
        return max(self._looking_boot_us + look_us, self._wait_until_us)

    def _others_forming(self, now_boot_us: int) -> dict[str, bool]:
        """The node ids of other agents that look for a cluster now, and whether each could form one."""
        return {one: able for one, (seen, able) in self._forming.items() if now_boot_us - seen <= FORMING_US}

    def answer_as_newcomer(self, profile: Profile, asker: str, now_boot_us: int) -> Wait:
        """What this agent answers at its gate while it has no cluster. Two newcomers that know only this agent learn of
        each other by the answer; otherwise each of them would form a cluster."""
        others = self._others_forming(now_boot_us).keys() - {asker}
        gates = [Endpoint(*place, 0, 0) for place, one in self._addresses.items() if one.node_id in others]
        why = "looking for a cluster too"
        return Wait(profile, "", why, gates=tuple(gates[:GATES_MAX]), remembers=self._remembers())


def refusal_text(message: Refused) -> str:
    """What the operator is told when a gate has refused this agent."""
    return f"a member refuses this agent: {message.why}"


def meets(ours: str, ours_unused: bool, theirs: str, theirs_unused: bool) -> Literal["stay", "dissolve", "alarm"]:
    """What our cluster does when it meets another one with the same key. An unused cluster dissolves into a used one.
    Of two unused ones the one with the larger id dissolves. Two used clusters never merge by themselves."""
    if not ours_unused:
        return "stay" if theirs_unused else "alarm"
    if not theirs_unused or ours > theirs:
        return "dissolve"
    return "stay"
