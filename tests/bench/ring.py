"""Simulates the core's failure detection (the ring) in virtual time, with 10 to 1,000 agents.

One agent fails: either its process is killed, so that its host closes its connections, or its machine loses power and
goes silent. The figures are the time until all other agents consider it failed, and the number of heartbeats that each
agent sends and receives.
"""

from __future__ import annotations

import heapq
import random
import statistics
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from plot import Line, Panel, drawn

from meshcron.core.ledger.voters import SMALL
from meshcron.core.members.ring import Ring as MemberRing
from meshcron.core.members.ring import to_hear
from meshcron.core.timing import LAN
from meshcron.domain.model import SECOND_US
from meshcron.formats.ledger_messages import Fence
from meshcron.formats.messages import Endpoint, Heartbeat, MemberInfo, Profile

SIZES = (10, 30, 100, 300, 1000)
TRIALS = 7
VOTERS = 5
DELAY_US = (80, 500)
"""The delay of a message in a LAN, as in tests/simulation."""

CLOSED_US = (20_000, 60_000)
"""How long an agent takes to notice that a connection is closed and cannot be reopened, as in tests/simulation."""

WARM_UP_US = 2 * SECOND_US
COUNTED_US = 2 * LAN.pause_us
"""How long heartbeats are counted: a multiple of every agent's interval."""

LIMIT_US = 30 * SECOND_US
Fault = Literal["killed", "cut"]


class Peer:
    """One simulated agent: its membership state machine, the agents that it listens to, and its heartbeat counts."""

    def __init__(self, info: MemberInfo, members: Iterable[MemberInfo], leader: str) -> None:
        self.info = info
        self.hears = to_hear(info.node_id, members, leader)
        self.ring = MemberRing(info.node_id, LAN)
        self.listeners: list[Peer] = []
        self.pause_us = LAN.beat_us
        """The interval between this agent's heartbeats."""
        self.beat_us = 0
        """When this agent sent its last heartbeat."""
        self.sent = 0
        self.heard = 0
        self.gone = False


class Ring:
    """A ring of `size` agents with fixed voters. The first voter leads."""

    def __init__(self, size: int, seed: int) -> None:
        self.random = random.Random(seed)
        self.now_us = SECOND_US
        self._queue: list[tuple[int, int, Callable[[], None]]] = []
        self._order = 0
        infos = [self._info(number) for number in range(size)]
        self.nodes = frozenset(info.node_id for info in infos)
        self.voters = frozenset(info.node_id for info in infos if info.voter)
        self.leader = infos[0].node_id
        self.peers = [Peer(info, infos, self.leader) for info in infos]
        for peer in self.peers:
            peer.listeners = [other for other in self.peers if peer.info.node_id in other.hears]
            peer.ring.start(self.now_us)
            if size > SMALL and peer.info.node_id != self.leader:
                peer.pause_us = LAN.pause_us
            peer.beat_us = self.now_us - self.random.randrange(peer.pause_us)
        self._later(self.random.randrange(LAN.beat_us), self._leader_timer)

    def _info(self, number: int) -> MemberInfo:
        return MemberInfo(
            node_id=f"{self.random.getrandbits(128):032x}",
            name=f"agent{number}",
            number=number + 1,
            public_key="",
            voter=number < VOTERS,
            priority=100,
            can_vote=True,
        )

    def _later(self, delay_us: int, act: Callable[[], None]) -> None:
        self._order += 1
        heapq.heappush(self._queue, (self.now_us + delay_us, self._order, act))

    def run(self, until_us: int, over: Callable[[], bool] = lambda: False) -> bool:
        """Advance the time to `until_us`. Returns True as soon as `over()` is true."""
        while self._queue and self._queue[0][0] <= until_us:
            self.now_us, _, act = heapq.heappop(self._queue)
            act()
            if over():
                return True
        self.now_us = until_us
        return False

    # These methods drive the state machines as core/heartbeats.py does.

    def _leader_timer(self) -> None:
        """The leader's timer. The others need none here, because the leader's heartbeats wake them first."""
        self._later(LAN.beat_us, self._leader_timer)
        leader = self.peers[0]
        leader.ring.discount_own_pause(self.now_us)
        leader.ring.detect_failures(self.nodes, self.voters, SECOND_US, self.now_us)
        self._send_heartbeat(leader)

    def _send_if_due(self, peer: Peer) -> None:
        if self.now_us - peer.beat_us >= peer.pause_us - LAN.beat_us // 2:
            self._send_heartbeat(peer)

    def _send_heartbeat(self, peer: Peer) -> None:
        peer.beat_us = self.now_us
        leads = peer.info.node_id == self.leader
        failed = tuple(sorted(peer.ring.failed)) if leads else ()
        beat = Heartbeat(
            profile=Profile(
                node_id=peer.info.node_id,
                name=peer.info.name,
                public_key="",
                endpoint=Endpoint("", 0, 0, 0),
                tags={},
                facts={},
                incarnation=1,
                priority=100,
                can_vote=True,
                version="",
            ),
            fence=Fence(),
            leader=self.leader,
            cluster_us=0,
            wall_us=0,
            running=0,
            applied_index=0,
            roster_index=0,
            suspects=peer.ring.update_suspects(peer.hears, self.now_us),
            failed=failed,
            pause_us=peer.pause_us,
        )
        for other in peer.listeners:
            peer.sent += 1
            self._later(self.random.randrange(*DELAY_US), lambda other=other: self._receive_heartbeat(other, beat))  # type: ignore[misc]

    def _receive_heartbeat(self, peer: Peer, beat: Heartbeat) -> None:
        if peer.gone:
            return
        peer.heard += 1
        peer.ring.discount_own_pause(self.now_us)
        peer.ring.on_heartbeat(beat, self.now_us)
        if beat.profile.node_id == self.leader and peer.info.node_id != self.leader:
            peer.ring.adopt_failed(beat.failed, self.now_us)
            self._send_if_due(peer)

    def _connection_closed(self, peer: Peer, gone: str) -> None:
        peer.ring.mark_exited(gone)
        if peer.info.node_id == self.leader and peer.ring.detect_failures(
            self.nodes, self.voters, SECOND_US, self.now_us
        ):
            self._send_heartbeat(peer)

    # Fault injection

    def lose(self, fault: Fault) -> float:
        """Make an agent other than the leader fail. Returns the seconds until all others consider it failed."""
        victim = self.random.choice(self.peers[1:])
        victim.gone, began_us = True, self.now_us
        if fault == "killed":
            for other in victim.listeners:
                delay_us = self.random.randrange(*CLOSED_US)
                self._later(delay_us, lambda other=other: self._connection_closed(other, victim.info.node_id))  # type: ignore[misc]
        others = [peer for peer in self.peers if peer is not victim]

        def agree() -> bool:
            while others and victim.info.node_id in others[-1].ring.failed:
                others.pop()
            return not others

        if not self.run(self.now_us + LIMIT_US, agree):
            raise RuntimeError(f"{len(others)} of {len(self.peers)} agents never agreed")
        return (self.now_us - began_us) / SECOND_US


@dataclass(frozen=True)
class Row:
    """The results for one cluster size."""

    size: int
    killed: list[float]
    cut: list[float]
    worker: tuple[float, float]
    voter: tuple[float, float]
    leader: tuple[float, float]
    """Heartbeats sent and received a second: by an agent without a vote, by a voter that follows, by the leader."""


def measured(size: int) -> Row:
    """Run the trials of each fault, each on a new ring. Heartbeats are counted before the fault."""
    took: dict[Fault, list[float]] = {"killed": [], "cut": []}
    beats: list[tuple[float, float]] = []
    for fault, times in took.items():
        for trial in range(TRIALS):
            ring = Ring(size, trial)
            ring.run(ring.now_us + WARM_UP_US + ring.random.randrange(LAN.pause_us))
            for peer in ring.peers:
                peer.sent = peer.heard = 0
            ring.run(ring.now_us + COUNTED_US)
            seconds = COUNTED_US / SECOND_US
            beats = [(peer.sent / seconds, peer.heard / seconds) for peer in ring.peers]
            times.append(ring.lose(fault))
    return Row(size, took["killed"], took["cut"], _mean(beats[VOTERS:]), _mean(beats[1:VOTERS]), beats[0])


def _mean(beats: list[tuple[float, float]]) -> tuple[float, float]:
    sent, heard = zip(*beats, strict=True)
    return statistics.mean(sent), statistics.mean(heard)


def table(rows: Iterable[Row]) -> Iterator[str]:
    """The results as a Markdown table."""
    yield "| agents | killed: p50 / worst | power lost: p50 / worst | without a vote | a voter | the leader |"
    yield "| ---: | ---: | ---: | ---: | ---: | ---: |"
    for row in rows:
        killed, cut = (f"{statistics.median(some):.2f} / {max(some):.2f} s" for some in (row.killed, row.cut))
        beats = " | ".join(f"{sent:,.0f} / {heard:,.0f}" for sent, heard in (row.worker, row.voter, row.leader))
        yield f"| {row.size:,} | {killed} | {cut} | {beats} |"


def plot(path: Path) -> str:
    """Write the SVG plot to `path`, and return the same results as a Markdown table."""
    rows = [measured(size) for size in SIZES]

    def line(name: str, value: Callable[[Row], float]) -> Line:
        return Line(name, [(row.size, value(row)) for row in rows])

    times = Panel(
        "seconds until all agree that an agent failed",
        [line("its machine lost power", lambda row: max(row.cut)), line("it was killed", lambda row: max(row.killed))],
        (0, 1, 2, 3, 4),
        logarithmic=False,
    )
    beats = Panel(
        "heartbeats that an agent receives a second",
        [line("a voter", lambda row: row.voter[1]), line("any other", lambda row: row.worker[1])],
        (1, 10, 100, 1000, 10_000),
        logarithmic=True,
    )
    path.write_text(drawn([times, beats], SIZES, "agents"))
    return "\n".join(table(rows))
