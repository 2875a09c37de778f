"""One real leader core in virtual time, with synthesized members, for cluster sizes that cluster.py cannot simulate.

The members send heartbeats, acknowledge log entries and follow the member list, over a network without delay or loss.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256

from msgspec.structs import replace

from meshcron.core import effects, events
from meshcron.core.agent import Agent
from meshcron.core.events import Event
from meshcron.core.members.ring import PREDECESSORS
from meshcron.core.settings import Settings
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant, Member
from meshcron.formats import messages
from meshcron.formats.ledger_messages import Append, Appended
from meshcron.formats.messages import Endpoint, Heartbeat, Profile
from meshcron.formats.protocol import PROTOCOL
from meshcron.formats.rows import MemberRow
from meshcron.net import codec
from tests.simulation.world import START_WALL_US, Disk

SETTLE_SECONDS = 14
"""Long enough for the leader to choose five voters."""
IDLE_SECONDS = 5
CHANGE_SECONDS = 3

BOOT_US = 1_000_000_000


def profile_of(number: int) -> Profile:
    node_id = sha256(str(number).encode()).hexdigest()[:32]
    host = f"10.0.{number // 250}.{number % 250 + 1}"
    return Profile(
        node_id=node_id,
        name=f"machine-{number}",
        public_key=f"{node_id}-node-key"[:40],
        endpoint=Endpoint(host, 8946, 8947, 8948),
        addresses=(host,),
        tags={"role": "web"},
        facts={"os": "linux", "arch": "x86_64"},
        incarnation=1,
        protocol=PROTOCOL,
    )


@dataclass
class Cost:
    """The CPU time and the traffic of the leader in one phase."""

    cpu_s: float = 0.0
    longest_turn_s: float = 0.0
    list_bytes: int = 0
    """The size of all messages that carry the member list or a change of it."""


class Crowd:
    """A leader that has just restarted, and `count - 1` other members that it has not heard from yet."""

    def __init__(self, count: int) -> None:
        own = profile_of(1)
        self._settings = Settings(
            node_id=own.node_id,
            name=own.name,
            public_key=own.public_key,
            endpoint=own.endpoint,
            incarnation=1,
            tags=own.tags,
            facts=own.facts,
            slots=64,
            horizon_us=3 * SECOND_US,
            cluster="c" * 32,
            tokens=(),
        )
        self.profiles: dict[str, Profile] = {}
        self.offline: set[str] = set()
        self._roster_index: dict[str, int] = {}
        self._unheard: dict[str, tuple[str, ...]] = {}
        """What each member reports as unreachable in its next heartbeat."""
        self._inbox: deque[Event] = deque()
        self._disk = Disk()
        self._boot_us = BOOT_US
        self._beats = 0
        self._cost = Cost()
        self._start()
        self.run(1)
        for number in range(2, count + 1):
            one = profile_of(number)
            self.profiles[one.node_id] = one
            member = Member(node_id=one.node_id, name=one.name, number=number, public_key=one.public_key, voter=False)
            self._disk.write((MemberRow(member),))
        self._disk.write((replace(self._disk.tables["meta"]["number"], value=str(count)),))
        self._roster_index = dict.fromkeys(self.profiles, self.leader.known.roster_index)
        self._settings = replace(self._settings, incarnation=2)
        self._start()

    def _start(self) -> None:
        self.leader = Agent(self._settings, self._disk.load())
        self._perform(self.leader.start(self._now()))

    def _now(self) -> Instant:
        return Instant(self._boot_us, self._boot_us - BOOT_US + START_WALL_US)

    # Changes

    def move(self) -> None:
        """Give a voter another address. This is the worst case: every member monitors it, and reports it as lost."""
        one = self.profiles[min(self.leader.ledger.voters & self.profiles.keys())]
        self._unheard = dict.fromkeys(self.profiles.keys() - {one.node_id}, (one.node_id,))
        endpoint = replace(one.endpoint, host="10.9.9.9")
        self.profiles[one.node_id] = replace(one, endpoint=endpoint, addresses=(endpoint.host,))

    def join(self) -> None:
        """Have the leader admit one more member."""
        one = profile_of(len(self.profiles) + 2)
        self.profiles[one.node_id] = one
        request = messages.Admit(one, roster_index=self.leader.known.roster_index)
        self._inbox.append(events.MessageReceived(self._settings.node_id, request))

    def lose_half(self) -> None:
        """Switch off the second half of the members. No voter is among them."""
        self.offline = set(list(self.profiles)[len(self.profiles) // 2 :])

    # Virtual time

    def run(self, seconds: int, change: Callable[[], None] | None = None) -> Cost:
        """Make a change, let time pass, and return what that cost the leader."""
        self._cost = Cost()
        if change is not None:
            change()
        until_us = self._boot_us + seconds * SECOND_US
        while True:
            while self._inbox:
                self._turn(self._inbox.popleft())
            self._boot_us = min(until_us, max(self._boot_us + 1, self.leader.next_wakeup(self._now())))
            if self._boot_us == until_us:
                return self._cost
            self._inbox.append(events.Woke())

    def _turn(self, event: Event) -> None:
        now, began = self._now(), time.thread_time()
        wanted = self.leader.handle(event, now)
        self.leader.next_wakeup(now)
        used_s = time.thread_time() - began
        self._cost.cpu_s += used_s
        self._cost.longest_turn_s = max(self._cost.longest_turn_s, used_s)
        self._perform(wanted)

    def _perform(self, wanted: list[effects.Effect]) -> None:
        sizes: dict[int, int] = {}
        for effect in wanted:
            match effect:
                case effects.Persist():
                    self._disk.write(effect.rows)
                    self._inbox.append(events.Persisted(effect.n))
                case effects.Publish(message=Heartbeat() | messages.Pulse()):
                    self._send_heartbeats(self.leader._heartbeats._latest)
                case effects.Send(message=Append() as append):
                    index = append.prev_index + len(append.heads)
                    ack = Appended(
                        term=append.term, ok=True, match_index=index, last_index=index, sent_boot_us=append.sent_boot_us
                    )
                    self._inbox.append(events.MessageReceived(effect.to, ack))
                case effects.Send(message=messages.RosterNews() | messages.RosterChange() as news):
                    if id(news) not in sizes:
                        sizes[id(news)] = sum(map(len, codec.encode(codec.Header(news.cluster, 0), news)))
                    self._cost.list_bytes += sizes[id(news)]
                    self._roster_index[effect.to] = max(news.roster_index, self._roster_index.get(effect.to, 0))
                case _:
                    pass

    def _send_heartbeats(self, leaders: Heartbeat) -> None:
        """Each member responds to every fourth heartbeat of the leader, and suspects up to three offline members."""
        self._beats += 1
        pause_us = self._settings.timing.pause_us
        beats = pause_us // self._settings.timing.beat_us
        common = replace(leaders, cluster_us=0, failed=(), pause_us=pause_us)
        node_ids, half = list(self.profiles), len(self.profiles) // 2
        for at in range(self._beats % beats, len(node_ids), beats):
            node_id = node_ids[at]
            if node_id not in self.offline:
                beat = replace(
                    common,
                    profile=self.profiles[node_id],
                    roster_index=self._roster_index.get(node_id, 0),
                    suspects=tuple(self.offline.intersection(node_ids[half + at : half + at + PREDECESSORS])),
                    unheard=self._unheard.pop(node_id, ()),
                )
                self._inbox.append(events.MessageReceived(node_id, beat))


def costs(count: int) -> dict[str, Cost]:
    """Run all phases with `count` members."""
    crowd = Crowd(count)
    found = {"start": crowd.run(SETTLE_SECONDS), "idle": crowd.run(IDLE_SECONDS)}
    found["move"] = crowd.run(CHANGE_SECONDS, crowd.move)
    found["join"] = crowd.run(CHANGE_SECONDS, crowd.join)
    found["loss"] = crowd.run(IDLE_SECONDS, crowd.lose_half)
    leader = crowd.leader
    state = leader.leading, len(leader.ledger.voters), len(leader.roster()), len(leader.ring.failed)
    assert state == (True, 5, count + 1, len(crowd.offline)), f"(leading, voters, members, failed members) is {state}"
    return found
