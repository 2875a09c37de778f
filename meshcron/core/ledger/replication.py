"""How a leader copies its log to the followers and counts the durable copies (Raft, 5.3 and 5.4.2).

Its own copy counts once it is durable here, a follower's copy once the follower said so. An entry of an earlier term is
committed only together with one of the leader's own term. A follower that is too far behind the kept entries gets a
snapshot.
"""

from __future__ import annotations

from collections import deque

import msgspec
from msgspec import Struct

from meshcron.core.effects import Alarm, Send, SendSnapshot
from meshcron.core.ledger.election_timeout import (
    PATIENCE_MAX_US,
    WINDOW_US,
    Slowest,
    disk_limit_for,
    lease_for,
    patience_for,
)
from meshcron.core.ledger.raft_state import RaftState
from meshcron.core.turn import Turn
from meshcron.formats.ledger_messages import Append, Appended, Forgotten, LogHead, TakeOver
from meshcron.formats.rows import LogRow

APPEND_BYTES = 300 * 1024
"""The most bytes of entries in one Append. With an entry of at most 256 KiB, the message stays under 512 KiB."""

IN_FLIGHT_MAX = 16
"""The most appends with entries that may be on their way to one follower: enough to fill a LAN while it fsyncs."""


AWAY_BEATS = 3
"""A follower is away when it has answered nothing for this many idle appends. Then nothing is in flight to it."""

LEASE_LOST = "no majority has answered within the lease"
"""One of the reasons to step down."""


class Progress(Struct):
    """What the leader knows of one follower."""

    next_index: int
    match_index: int = 0
    """The last entry that is durable at the follower."""
    matched_boot_us: int = 0
    """When this agent learnt `match_index`. An answer to an earlier append may be older."""
    forgotten_index: int = 0
    """The follower acknowledged the entries up to here and has lost some of them. It does not count any more, and is
    only told so. 0 = it has lost nothing."""
    slowest: Slowest = msgspec.field(default_factory=Slowest)
    promised_us: int = 0
    """How long the follower waits for this leader before it helps another one."""
    acked_sent_us: int = 0
    """When the last append that the follower has answered was sent, on our clock."""
    heard_boot_us: int = 0
    back_boot_us: int = 0
    """When the follower was first heard after its last outage."""
    beat_boot_us: int = 0
    """When the last append without entries was sent to the follower. One is sent every `append_us`, whatever else is
    sent: an answer to entries waits for the follower's disk, and the lease must not wait for it."""
    told_commit: int = 0
    """The commit index that the follower was told. An agent that forwarded a write answers it once it knows that index,
    so it is told at once."""
    in_flight: list[int] = []
    """The last entry of each append that may not be durable at the follower yet. Every answer of the follower says how
    far its log is. Where an append was lost, the follower refuses the next one."""
    snapshot: bool = False
    """A snapshot is on its way. No entries are sent until it has arrived or failed."""
    arrived: bool = False
    """The follower has taken over the snapshot. Its next answer that goes beyond `match_index` is about the
    snapshot."""
    arrived_beat_us: int = 0
    """When the last append was sent before the snapshot arrived. At the next append the follower has the snapshot, or
    has died with it."""


class Replication:
    """What a leader knows of everyone's progress."""

    def __init__(self, raft: RaftState) -> None:
        self._raft = raft
        self._progress: dict[str, Progress] = {}
        self._second = SecondCopy()
        self._led_boot_us = 0
        self._handing_until_us = 0
        self._heir = ""
        """The voter that is asked to stand for leader once it has the whole log."""

    # leading

    def lead(self, turn: Turn) -> None:
        """Begin a new term. Its first entry is proposed next."""
        raft = self._raft
        raft.become("leader")
        raft.leader = raft.node_id
        raft.first_index = raft.log.last_index + 1
        self._led_boot_us = turn.now.boot_us
        self._handing_until_us, self._heir = 0, ""
        self._progress.clear()
        self._second = SecondCopy()

    def follow(self, others: frozenset[str], turn: Turn) -> None:
        """Learn which other agents hold the log: the voters and the learners."""
        if self._progress.keys() == others:
            return
        for node_id in self._progress.keys() - others:
            del self._progress[node_id]
        for node_id in sorted(others - self._progress.keys()):
            # An added follower is taken as heard now: its first append has not had time to be answered.
            self._progress[node_id] = Progress(self._raft.log.last_index + 1, acked_sent_us=turn.now.boot_us)

    def progress(self, node_id: str) -> Progress | None:
        return self._progress.get(node_id)

    def next_wakeup(self, now_boot_us: int) -> int | None:
        """The time of the next idle append, of the end of the lease, or of the end of the wait for a learner."""
        if self._raft.role != "leader":
            return None
        beats = [one.beat_boot_us + self._pace_us(id_) for id_, one in self._progress.items()]
        wishes = [max(now_boot_us, min(beats))] if beats else []
        if (waited := self._second.next_wakeup()) is not None:
            wishes.append(waited)
        if self._needs_others():
            wishes.append(self._lease_until_us())
            since = self._raft.syncing_since_us()
            if since is not None:
                wishes.append(since + disk_limit_for(self._raft.patience_us, self._raft.timing))
        return min(wishes) if wishes else None

    def _lease_until_us(self) -> int:
        """Until when a majority, this agent included, follows this leader. It counts from the moment of sending."""
        raft, voters = self._raft, self._raft.voters
        others = [self._relied_on_until_us(one) for id_, one in self._progress.items() if id_ in voters]
        others.sort()
        needed = len(voters) // 2 + (raft.node_id not in voters)  # besides ourselves
        if needed == 0:
            return 1 << 62
        if len(others) < needed:
            return self._led_boot_us + lease_for(raft.patience_us, raft.timing)
        return others[-needed]

    def _relied_on_until_us(self, one: Progress) -> int:
        """Until when a voter helps nobody to replace this leader."""
        raft = self._raft
        if one.acked_sent_us <= self._led_boot_us:
            return self._led_boot_us + lease_for(raft.patience_us, raft.timing)
        if one.promised_us <= raft.timing.sticky_us:
            return one.acked_sent_us + raft.timing.lease_us
        promised_us = max(raft.timing.sticky_us, min(one.promised_us, raft.patience_us))
        return one.acked_sent_us + lease_for(promised_us, raft.timing)

    def _choose_patience(self, now_boot_us: int) -> None:
        """Ask the voters for the patience that the quickest majority needs."""
        raft = self._raft
        answers = sorted(
            took_us
            for id_, one in self._progress.items()
            if id_ in raft.voters and (took_us := one.slowest.at(now_boot_us))
        )
        needed = len(raft.voters) // 2
        if 0 < needed <= len(answers) and now_boot_us - self._led_boot_us >= WINDOW_US:
            raft.patience_us = patience_for(answers[needed - 1], raft.timing)
        elif 0 < needed <= len(answers):
            raft.patience_us = max(raft.patience_us, patience_for(answers[needed - 1], raft.timing))

    def _needs_others(self) -> bool:
        return self._raft.voters != {self._raft.node_id}

    def why_step_down(self, turn: Turn) -> str:
        """Why this leader must step down now; "" = it may go on. Ask before anything is read from a socket."""
        raft, now_us = self._raft, turn.now.boot_us
        if raft.role != "leader":
            return ""
        if self._needs_others() and now_us > self._lease_until_us():
            return LEASE_LOST
        since = raft.syncing_since_us()
        if (
            since is not None
            and now_us - since > disk_limit_for(raft.patience_us, raft.timing)
            and self._needs_others()
        ):
            return "its own disk does not answer"
        if not raft.votes and raft.roster_is_committed():
            return "it is no voter any more"
        return ""

    def is_handing_over(self, now_boot_us: int) -> bool:
        """Whether a successor was asked to stand. Meanwhile nothing new is proposed."""
        return now_boot_us < self._handing_until_us

    def hand_over(self, to: str, turn: Turn) -> None:
        """Ask a voter to stand in our place as soon as it has our whole log, and propose nothing meanwhile."""
        self._handing_until_us, self._heir = turn.now.boot_us + self._raft.timing.sticky_us, to
        self._ask_heir(turn)

    def _ask_heir(self, turn: Turn) -> None:
        # What this turn proposed before the hand-over, or an earlier one did, may be on its way still. Asked without
        # it, the heir would stand with a shorter log than the others and be refused.
        one = self._progress.get(self._heir)
        if one is not None and one.match_index >= self._raft.log.last_index and self.is_handing_over(turn.now.boot_us):
            turn.at_once(Send(self._heir, TakeOver(self._raft.term)))
            self._heir = ""

    def send(self, turn: Turn, cluster_us: int) -> None:
        """Send each follower the entries that it lacks, or the news that this agent still leads."""
        raft, now_us = self._raft, turn.now.boot_us
        for node_id, one in self._progress.items():
            idle = now_us - one.beat_boot_us >= self._pace_us(node_id)
            if one.forgotten_index:
                if idle:
                    one.beat_boot_us = now_us
                    turn.at_once(Send(node_id, Forgotten(term=raft.term, match_index=one.forgotten_index)))
                continue
            if one.in_flight and self._is_away(node_id, one, now_us):
                one.in_flight = []  # its place keeps up with our log: when it is back, its answer says where to go on
            if not one.snapshot and self._lacks_log(one):
                one.snapshot, one.in_flight = True, []
                turn.at_once(SendSnapshot(node_id, raft.term))
            if one.snapshot:
                if idle:
                    self._append(node_id, one, (), turn, cluster_us)
                continue
            while one.next_index <= raft.log.last_index and len(one.in_flight) < IN_FLIGHT_MAX:
                rows = raft.log.after(one.next_index - 1, APPEND_BYTES)
                self._append(node_id, one, rows, turn, cluster_us)
                one.in_flight.append(one.next_index - 1)
            if idle or raft.commit_index > one.told_commit:
                self._append(node_id, one, (), turn, cluster_us)

    def _pace_us(self, node_id: str) -> int:
        """The time between two idle appends to a follower. A learner is asked rarely where others vote, for only voters
        keep the leader's lease."""
        waited_for = node_id in self._raft.voters or not self._needs_others()
        return self._raft.timing.append_us if waited_for else self._raft.timing.beat_us

    def _is_away(self, node_id: str, one: Progress, now_boot_us: int) -> bool:
        return now_boot_us - one.heard_boot_us > AWAY_BEATS * self._pace_us(node_id)

    def _lacks_log(self, one: Progress) -> bool:
        return self._raft.log.term_at(one.next_index - 1) is None

    def _append(self, to: str, one: Progress, rows: tuple[LogRow, ...], turn: Turn, cluster_us: int) -> None:
        raft = self._raft
        previous = 0 if one.snapshot else one.next_index - 1
        message = Append(
            term=raft.term,
            prev_index=previous,
            prev_term=0 if one.snapshot else raft.log.term_at(previous) or 0,
            commit_index=raft.commit_index,
            sent_boot_us=turn.now.boot_us,
            cluster_us=cluster_us,
            patience_us=raft.patience_us,
            heads=tuple(LogHead(row.index, row.term, row.crc) for row in rows),
            payload=tuple(row.body for row in rows),
        )
        if not rows:
            one.beat_boot_us = turn.now.boot_us
        one.told_commit = raft.commit_index
        one.next_index += len(rows)
        # A leader's Append need not wait for its own write: its own copy counts at Persisted only.
        turn.at_once(Send(to, message))

    def appended(self, sender: str, message: Appended, turn: Turn) -> None:
        raft, one = self._raft, self._progress.get(sender)
        if raft.role != "leader" or one is None:
            return
        if message.term > raft.term:
            raft.enter_term(message.term, turn)
            return
        if message.term != raft.term:
            return
        if self._has_lost(one, message):
            self._disown(sender, one, turn)
        if one.forgotten_index:
            return
        self._time_answer(one, message, turn.now.boot_us)
        if message.sent_boot_us >= one.acked_sent_us:
            one.acked_sent_us, one.promised_us = message.sent_boot_us, message.patience_us
        self._choose_patience(turn.now.boot_us)
        if one.snapshot:
            # Our log may have been cut beyond it meanwhile: then `send` finds that it lacks the log still.
            reaches = one.arrived or message.match_index >= raft.log.base_index
            if message.ok and reaches and message.match_index > one.match_index:
                one.snapshot = one.arrived = False
                self._matched(one, message.match_index, turn)
                one.next_index = message.match_index + 1
            elif one.arrived and 0 <= message.last_index < raft.log.base_index:
                # A snapshot that is not yet durable is in its log already. It started anew without: send another one.
                one.snapshot = one.arrived = message.sent_boot_us <= one.arrived_beat_us
            return
        if message.ok:
            self._matched(one, min(message.match_index, raft.log.last_index), turn)
            one.next_index = max(one.next_index, one.match_index + 1)
            one.in_flight = [last for last in one.in_flight if last > one.match_index]
            self.count_copies(turn.now.boot_us)
            self._ask_heir(turn)
        else:
            one.next_index = max(1, one.match_index + 1, min(one.next_index - 1, message.match_index + 1))
            one.in_flight = []

    @staticmethod
    def _time_answer(one: Progress, message: Appended, now_boot_us: int) -> None:
        """Note how long an answer took. A silence that no patience would bridge is an outage. TCP may deliver old
        appends after it, and their answers say nothing about the follower's speed."""
        if now_boot_us - max(one.heard_boot_us, one.acked_sent_us) > PATIENCE_MAX_US:
            one.back_boot_us = now_boot_us
        one.heard_boot_us = now_boot_us
        if message.sent_boot_us >= one.back_boot_us:
            one.slowest.add(now_boot_us - message.sent_boot_us, now_boot_us)

    @staticmethod
    def _matched(one: Progress, index: int, turn: Turn) -> None:
        if index > one.match_index:
            one.match_index, one.matched_boot_us = index, turn.now.boot_us

    @staticmethod
    def _has_lost(one: Progress, message: Appended) -> bool:
        """Whether an answer proves that the follower has lost entries. Within a term its log never ends before what it
        has acknowledged to that term's leader: only other entries of ours could cut it, and those follow. An answer to
        an append that was sent before we knew `match_index` may only be late."""
        return 0 <= message.last_index < one.match_index and message.sent_boot_us > one.matched_boot_us

    def _disown(self, node_id: str, one: Progress, turn: Turn) -> None:
        """A follower has lost entries, and perhaps a vote. Nothing that it says counts in this term any more."""
        one.forgotten_index, one.match_index = one.match_index, 0
        one.beat_boot_us = 0
        text = f"the agent {node_id[:8]} has lost entries that it had acknowledged: look at its disk; it joins anew"
        turn.at_once(Alarm("amnesia", text))

    def snapshot_sent(self, node_id: str, *, arrived: bool) -> None:
        """The snapshot has arrived or failed. After an arrival, the follower says how far its log is, or the next
        append finds out."""
        if one := self._progress.get(node_id):
            one.snapshot = one.snapshot and arrived
            one.arrived, one.arrived_beat_us = one.snapshot, one.beat_boot_us

    def count_copies(self, now_boot_us: int) -> None:
        """Commit what a majority of the voters holds durably, from the first entry of our own term on."""
        raft = self._raft
        if raft.role != "leader":
            return
        matches = sorted(map(self._durable_at, raft.voters))
        if not matches:
            return
        index = matches[(len(matches) - 1) // 2]
        index = self._with_second(index, now_boot_us)
        if index > raft.commit_index and raft.log.term_at(index) == raft.term:
            raft.commit_index = index

    def _with_second(self, index: int, now_boot_us: int) -> int:
        """Up to which index to commit. Where this agent votes alone, its entries wait a moment for the copies of a
        living learner."""
        learners = () if self._needs_others() else self._progress.items()
        living = [one.match_index for id_, one in learners if not self._is_away(id_, one, now_boot_us)]
        if not any(living):
            self._second.forget()
            return index
        return self._second.reaches(index, max(living), self._raft.log.last_index, now_boot_us)

    def _durable_at(self, node_id: str) -> int:
        if node_id == self._raft.node_id:
            return self._raft.durable_index
        one = self._progress.get(node_id)
        return one.match_index if one else 0


PATIENCE_US = 50_000
"""How long an entry that is durable here waits for a learner. A LAN and an fsync take a few milliseconds, and nobody
notices 50 at a write."""

MISSES_MAX = 2
"""After this many entries in a row that no learner had in time, no learner is waited for until it has caught up."""


class SecondCopy:
    """Decides how far an agent that votes alone may commit."""

    def __init__(self) -> None:
        self._misses = MISSES_MAX
        self._waiting: deque[tuple[int, int]] = deque()
        """(index, time): entries up to this index are durable here and wait for a learner until that time."""
        self._done = 0
        """No entry up to this index waits any more."""

    def forget(self) -> None:
        """Wait for nobody: no learner is there. One that comes has to catch up first."""
        self._misses = MISSES_MAX
        self._waiting.clear()

    def next_wakeup(self) -> int | None:
        """When the first of the waiting entries has waited for long enough."""
        return self._waiting[0][1] if self._waiting else None

    def reaches(self, durable: int, learner: int, last: int, now_boot_us: int) -> int:
        """Up to which index to commit: entries that are durable here and at the best living learner, and entries that
        have waited for it in vain. `last`: the last index of the log."""
        if learner >= last:
            self._misses = 0
        if self._misses < MISSES_MAX:
            self._await(durable, learner, now_boot_us)
        if self._misses >= MISSES_MAX:
            self.forget()
            return durable
        return min(durable, max(learner, self._done))

    def _await(self, durable: int, learner: int, now_boot_us: int) -> None:
        asked = self._waiting[-1][0] if self._waiting else self._done
        if durable > max(learner, asked):
            self._waiting.append((durable, now_boot_us + PATIENCE_US))
        while self._waiting and self._waiting[0][0] <= learner:
            self._waiting.popleft()
            self._misses = 0
        while self._waiting and self._waiting[0][1] <= now_boot_us:
            self._done, _ = self._waiting.popleft()
            self._misses += 1
