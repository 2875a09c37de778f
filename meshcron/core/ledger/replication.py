"""The leader's side of log replication: sends entries to followers and advances the commit index (Raft, 5.3 and 5.4.2).

The leader's own copy counts once it is durable, and a follower's copy once the follower acknowledges it. An entry of an
earlier term is committed only together with an entry of the current term. A follower that needs compacted entries gets
a snapshot.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec
from msgspec import Struct

from meshcron.core.effects import Alarm, Send, SendSnapshot
from meshcron.core.ledger.election_timeout import (
    WINDOW_US,
    ExpectedLoad,
    ResponseTimes,
    disk_limit_for,
    election_timeout_for,
    idle_timeout_for,
    learner_timeout_for,
    lease_for,
)
from meshcron.core.ledger.raft_state import RaftState
from meshcron.core.ledger.second_copy import SecondCopy
from meshcron.core.timing import Timing, next_multiple
from meshcron.core.turn import Turn
from meshcron.formats.ledger_messages import Append, Appended, Forgotten, LogHead, TakeOver
from meshcron.formats.rows import LogRow

APPEND_BYTES = 300 * 1024
"""The maximum size of the entries in one Append. With entries of at most 256 KiB, the message stays under 512 KiB."""

IN_FLIGHT_MAX = 16
"""The maximum number of unacknowledged Appends per follower: enough to saturate a LAN while the follower syncs.

Only a response frees a place. So a silent follower then gets only probes (empty Appends), however fast the log grows.
More messages would fill the receive queue of a stopped agent, and libzmq can then abort it (net/DESIGN.md).
"""

# A silent follower passes three thresholds. They differ because each one decides something else.

STALL_BEATS = 2
"""A follower has stalled after this many of its Append intervals without a response. This decides which response times
count. In a LAN, shorter stalls can raise the election timeout to 2 s, which is less than the time for which runs are
ordered ahead."""

OFFLINE_BEATS = 3
"""A follower counts as offline after this many of its Append intervals without a response. No snapshot is then
created for it, and a sole voter stops waiting for its copy."""


def dormant_after_us(timing: Timing) -> int:
    """Return after how much silence a follower gets only one empty Append per heartbeat, as it may be off for days.

    Until then it gets them at the fastest rate, so that a few lost Appends do not make it lose its leader. The longest
    regular pause between Appends and a base election timeout must have passed.
    """
    return timing.pause_us + timing.sticky_us


LEASE_LOST = "a majority did not respond within the lease"
"""The reason for stepping down when the leader's lease expires."""

DISK_STALLED = "its disk is not responding"


class Progress(Struct):
    """The leader's replication state for one follower."""

    next_index: int
    match_index: int = 0
    """The index of the last entry known to be durable on the follower."""
    matched_boot_us: int = 0
    """When the leader learned `match_index`. A response to an Append sent before then may report less."""
    forgotten_index: int = 0
    """The index that the follower had acknowledged before it lost data; 0 = no loss. Such a follower no longer counts
    toward the quorum, and only receives Forgotten messages."""
    slowest: ResponseTimes = msgspec.field(default_factory=ResponseTimes)
    promised_us: int = 0
    """The election timeout that the follower has confirmed. It supports no other candidate within this time."""
    acked_sent_us: int = 0
    """The send time of the last Append that the follower has acknowledged, on the leader's monotonic clock."""
    heard_boot_us: int = 0
    back_boot_us: int = 0
    """When the follower first responded after its last outage."""
    beat_boot_us: int = 0
    """When the last empty Append was sent to the follower. They are sent regardless of other traffic, because a
    response to entries waits for the follower's disk, and the lease must not."""
    learner_boot_us: int = 0
    """When the follower was last a learner. Its first lease as a voter starts then, as it has had few Appends."""
    sent_commit: int = 0
    """The last commit index sent to the follower. An agent that forwarded a write waits for the commit before it
    responds to its client. So an update is sent with the next entries, or as soon as no Append is in flight."""
    in_flight: list[int] = []
    """The last index of each unacknowledged Append. Every response reports the follower's progress. If an Append is
    lost, the follower rejects the next one."""
    snapshot: bool = False
    """True while a snapshot is being transferred. No entries are sent until the transfer succeeds or fails."""
    arrived: bool = False
    """True once the follower has received the snapshot. Its next response beyond `match_index` confirms the
    installation."""
    arrived_beat_us: int = 0
    """The send time of the last Append before the snapshot arrived. By the next Append the follower has either
    installed the snapshot or crashed and lost it."""

    @property
    def alive_boot_us(self) -> int:
        """When the follower last responded, or became a follower."""
        return max(self.heard_boot_us, self.acked_sent_us)


class Replication:
    """Replicates the leader's log to the followers, advances the commit index, and maintains the leader's lease."""

    def __init__(self, raft: RaftState, members: Callable[[], int] = lambda: 1) -> None:
        """`members` returns the number of cluster members."""
        self._raft = raft
        self._members = members
        self._progress: dict[str, Progress] = {}
        self._second = SecondCopy()
        self._load = ExpectedLoad()
        self._led_boot_us = 0
        self._stalled_boot_us = 0
        """When so many voters had last stalled at once that the others were no majority."""
        self._handing_until_us = 0
        self._successor = ""
        """The target of a leadership transfer. It is asked to start an election once it has the whole log."""

    # Leadership

    def lead(self, turn: Turn) -> None:
        """Become the leader and reset the progress of all followers. The caller then proposes the term's first
        entry."""
        raft = self._raft
        raft.become("leader")
        raft.leader = raft.node_id
        raft.first_index = raft.log.last_index + 1
        self._led_boot_us = turn.now.boot_us
        self._handing_until_us, self._successor = 0, ""
        self._progress.clear()
        self._second = SecondCopy()

    def follow(self, others: frozenset[str], turn: Turn) -> None:
        """Set the followers to replicate to: the other voters and the learners."""
        if self._progress.keys() == others:
            return
        for node_id in self._progress.keys() - others:
            del self._progress[node_id]
        for node_id in sorted(others - self._progress.keys()):
            # A new follower counts as responsive for now, because it has had no time to respond to its first Append.
            self._progress[node_id] = Progress(self.end_index() + 1, acked_sent_us=turn.now.boot_us)

    def end_index(self) -> int:
        """Return the index of the last entry that may be sent to followers."""
        return self._raft.log.last_index

    def progress(self, node_id: str) -> Progress | None:
        return self._progress.get(node_id)

    def next_wakeup(self, now_boot_us: int) -> int | None:
        """Return the monotonic time at which the leader's next replication timer expires, or None if there is none.

        The timers are for heartbeats, the lease, the wait for a learner's copy, and the wait for the disk.
        """
        if self._raft.role != "leader":
            return None
        beats = [self._due_us(id_, progress) for id_, progress in self._progress.items()]
        wakeups = [max(now_boot_us, min(beats))] if beats else []
        if (waited := self._second.next_wakeup()) is not None:
            wakeups.append(waited)
        if self._needs_others():
            wakeups.append(self._lease_until_us())
            since = self._raft.syncing_since_us()
            if since is not None:
                wakeups.append(since + disk_limit_for(self._raft.election_timeout_us, self._raft.timing))
        return min(wakeups) if wakeups else None

    def _lease_until_us(self) -> int:
        """Return when the leader must step down, unless a majority of the voters acknowledges a newer Append first.

        The time is measured from when the acknowledged Appends were sent.
        """
        raft, voters = self._raft, self._raft.voters
        others = [self._promised_until_us(progress) for id_, progress in self._progress.items() if id_ in voters]
        others.sort()
        needed = len(voters) // 2 + 1
        if raft.node_id in voters:  # its own vote needs no acknowledgment
            needed -= 1
        if needed == 0:
            return 1 << 62
        if len(others) < needed:
            return self._led_boot_us + lease_for(raft.election_timeout_us, raft.timing)
        return others[-needed]

    def _promised_until_us(self, progress: Progress) -> int:
        """Return the time until which this voter is guaranteed not to support another candidate."""
        raft = self._raft
        since_us = max(self._led_boot_us, progress.learner_boot_us)
        if progress.acked_sent_us <= since_us:
            return since_us + lease_for(raft.election_timeout_us, raft.timing)
        if progress.promised_us <= raft.timing.sticky_us:
            return progress.acked_sent_us + raft.timing.lease_us
        promised_us = max(raft.timing.sticky_us, min(progress.promised_us, raft.election_timeout_us))
        return progress.acked_sent_us + lease_for(promised_us, raft.timing)

    def expect_runs(self, targets: int, now_boot_us: int) -> None:
        """Raise the election timeout before `targets` machines start a run. The entry that orders the run carries the
        new timeout, so a majority has confirmed it when the run starts."""
        self._load.add(targets, now_boot_us)
        self._adapt_timeout(now_boot_us)

    def _adapt_timeout(self, now_boot_us: int) -> None:
        """Adapt the requested election timeout to the response times of the fastest majority of voters."""
        raft = self._raft
        answers = sorted(
            took_us
            for id_, progress in self._progress.items()
            if id_ in raft.voters and (took_us := progress.slowest.at(now_boot_us))
        )
        needed = len(raft.voters) // 2
        if 0 < needed <= len(answers):
            targets = self._load.at(now_boot_us)
            wanted_us = election_timeout_for(answers[needed - 1], raft.timing, self._members(), targets)
            is_measured = now_boot_us - self._led_boot_us >= WINDOW_US
            raft.election_timeout_us = wanted_us if is_measured else max(raft.election_timeout_us, wanted_us)

    def _needs_others(self) -> bool:
        return self._raft.voters != {self._raft.node_id}

    def has_lease_expired(self, now_boot_us: int) -> bool:
        """Whether a majority of the voters may support another candidate by now."""
        return self._needs_others() and now_boot_us > self._lease_until_us()

    def why_step_down(self, turn: Turn) -> str:
        """Return why this leader must step down, or "" if it may continue. Call this before handling any message."""
        raft, now_us = self._raft, turn.now.boot_us
        if raft.role != "leader":
            return ""
        if self.has_lease_expired(now_us):
            return LEASE_LOST
        if self.is_disk_stalled(now_us):
            return DISK_STALLED
        if not raft.votes and raft.roster_is_committed():
            return "it is no longer a voter"
        return ""

    def is_disk_stalled(self, now_boot_us: int) -> bool:
        """Whether a log write has taken so long that another voter, if there is one, should lead."""
        raft = self._raft
        since = raft.syncing_since_us()
        is_slow = since is not None and now_boot_us - since > disk_limit_for(raft.election_timeout_us, raft.timing)
        return is_slow and self._needs_others()

    def is_handing_over(self, now_boot_us: int) -> bool:
        """Whether a leadership transfer is in progress. No entries may be proposed meanwhile."""
        return now_boot_us < self._handing_until_us

    def hand_over(self, to: str, turn: Turn) -> None:
        """Begin a leadership transfer: stop proposing, and ask `to` to start an election once it has the whole log."""
        self._handing_until_us, self._successor = turn.now.boot_us + self._raft.timing.sticky_us, to
        self._notify_successor(turn)

    def _notify_successor(self, turn: Turn) -> None:
        # Entries proposed before the transfer may still be in flight. Without them the successor's log would be shorter
        # than the other voters' logs, and it would lose the election.
        progress = self._progress.get(self._successor)
        if (
            progress is not None
            and progress.match_index >= self._raft.log.last_index
            and self.is_handing_over(turn.now.boot_us)
        ):
            turn.at_once(Send(self._successor, TakeOver(self._raft.term)))
            self._successor = ""

    def send(self, turn: Turn, cluster_us: int) -> None:
        """Send each follower the entries that it is missing, or a heartbeat."""
        raft, now_us, end_index = self._raft, turn.now.boot_us, self.end_index()
        for node_id, progress in self._progress.items():
            if node_id not in raft.voters:
                progress.learner_boot_us = now_us
            idle = now_us >= self._due_us(node_id, progress)
            if progress.forgotten_index:
                if idle:
                    progress.beat_boot_us = now_us
                    turn.at_once(Send(node_id, Forgotten(term=raft.term, match_index=progress.forgotten_index)))
                continue
            if progress.in_flight and self._is_offline(node_id, progress, now_us) and self._lacks_log(progress):
                # It could not receive a snapshot. When it returns, its response to a probe says where to resume.
                progress.next_index = end_index + 1
            if not progress.snapshot and self._lacks_log(progress):
                progress.snapshot, progress.in_flight = True, []
                turn.at_once(SendSnapshot(node_id, raft.term))
            if progress.snapshot:
                if idle:
                    self._append(node_id, progress, (), turn, cluster_us)
                continue
            while progress.next_index <= end_index and len(progress.in_flight) < IN_FLIGHT_MAX:
                rows = raft.log.after(progress.next_index - 1, APPEND_BYTES)[: end_index - progress.next_index + 1]
                self._append(node_id, progress, rows, turn, cluster_us)
                progress.in_flight.append(progress.next_index - 1)
            if idle or (raft.commit_index > progress.sent_commit and not progress.in_flight):
                self._append(node_id, progress, (), turn, cluster_us)

    def _due_us(self, node_id: str, progress: Progress) -> int:
        """Return when to send a follower the next empty Append. The regular ones leave with the leader's heartbeat."""
        timing = self._raft.timing
        if progress.acked_sent_us >= progress.beat_boot_us and progress.match_index >= self.end_index():
            return next_multiple(progress.beat_boot_us, self._pace_us(node_id, progress))
        if progress.beat_boot_us - progress.alive_boot_us > dormant_after_us(timing):
            return next_multiple(progress.beat_boot_us, timing.beat_us)
        return progress.beat_boot_us + timing.append_us

    def _pace_us(self, node_id: str, progress: Progress) -> int:
        """Return the longest interval between Appends that the timeout which a follower has confirmed allows.

        Learners get fewer Appends, because only voters renew the lease.
        """
        timing = self._raft.timing
        if node_id not in self._raft.voters and progress.promised_us >= learner_timeout_for(timing.sticky_us, timing):
            return timing.pause_us
        return timing.beat_us if progress.promised_us >= idle_timeout_for(timing) else timing.append_us

    def _is_offline(self, node_id: str, progress: Progress, now_boot_us: int) -> bool:
        return now_boot_us - progress.heard_boot_us > OFFLINE_BEATS * self._pace_us(node_id, progress)

    def _lacks_log(self, progress: Progress) -> bool:
        return self._raft.log.term_at(progress.next_index - 1) is None

    def _append(self, to: str, progress: Progress, rows: tuple[LogRow, ...], turn: Turn, cluster_us: int) -> None:
        raft = self._raft
        previous = 0 if progress.snapshot else progress.next_index - 1
        message = Append(
            term=raft.term,
            prev_index=previous,
            prev_term=0 if progress.snapshot else raft.log.term_at(previous) or 0,
            commit_index=raft.commit_index,
            sent_boot_us=turn.now.boot_us,
            cluster_us=cluster_us,
            election_timeout_us=raft.election_timeout_us
            if to in raft.voters
            else learner_timeout_for(raft.election_timeout_us, raft.timing),
            heads=tuple(LogHead(row.index, row.term, row.crc) for row in rows),
            payload=tuple(row.body for row in rows),
        )
        if not rows:
            progress.beat_boot_us = turn.now.boot_us
        progress.sent_commit = raft.commit_index
        progress.next_index += len(rows)
        # The Append need not wait for the leader's own write: the leader's copy counts only once it is durable.
        turn.at_once(Send(to, message))

    def on_append_response(self, sender: str, message: Appended, turn: Turn) -> None:
        raft, progress = self._raft, self._progress.get(sender)
        if raft.role != "leader" or progress is None:
            return
        if message.term > raft.term:
            raft.enter_term(message.term, turn)
            return
        if message.term != raft.term:
            return
        if self._has_lost(progress, message):
            self._exclude_follower(sender, progress, turn)
        if progress.forgotten_index:
            return
        self._record_response_time(sender, progress, message, turn.now.boot_us)
        if message.sent_boot_us >= progress.acked_sent_us:
            progress.acked_sent_us, progress.promised_us = message.sent_boot_us, message.election_timeout_us
        self._adapt_timeout(turn.now.boot_us)
        if progress.snapshot:
            # The log may have been compacted past the snapshot meanwhile. `send` then starts another transfer.
            reaches = progress.arrived or message.match_index >= raft.log.base_index
            if message.ok and reaches and message.match_index > progress.match_index:
                progress.snapshot = progress.arrived = False
                self._advance_match(progress, message.match_index, turn)
                progress.next_index = message.match_index + 1
            elif progress.arrived and message.last_index < raft.log.base_index:
                # A follower reports a received snapshot even before it is durable, so this one restarted and lost it.
                # Send another one.
                progress.snapshot = progress.arrived = message.sent_boot_us <= progress.arrived_beat_us
            return
        if message.ok:
            self._advance_match(progress, min(message.match_index, raft.log.last_index), turn)
            progress.next_index = max(progress.next_index, progress.match_index + 1)
            progress.in_flight = [last for last in progress.in_flight if last > progress.match_index]
            self.count_copies(turn.now.boot_us)
            self._notify_successor(turn)
        else:
            progress.next_index = max(
                1, progress.match_index + 1, min(progress.next_index - 1, message.match_index + 1)
            )
            progress.in_flight = []

    def _record_response_time(self, node_id: str, progress: Progress, message: Appended, now_boot_us: int) -> None:
        """Record how long a follower took to respond to an Append.

        A stall is an outage if a majority kept responding throughout. Responses to Appends sent before the outage ended
        are not recorded: the lease did not need them, so they are no reason to wait longer for a leader.
        """
        if self._has_stalled(node_id, progress, now_boot_us):
            if self._has_majority_stalled(now_boot_us):
                self._stalled_boot_us = now_boot_us
            if self._stalled_boot_us <= progress.alive_boot_us:
                progress.back_boot_us = now_boot_us
        progress.heard_boot_us = now_boot_us
        if message.sent_boot_us >= progress.back_boot_us:
            progress.slowest.add(now_boot_us - message.sent_boot_us, now_boot_us)

    def _has_stalled(self, node_id: str, progress: Progress, now_boot_us: int) -> bool:
        return now_boot_us - progress.alive_boot_us > STALL_BEATS * self._pace_us(node_id, progress)

    def _has_majority_stalled(self, now_boot_us: int) -> bool:
        """Whether the voters that still respond are no majority."""
        voters = self._raft.voters
        stalled = sum(
            self._has_stalled(id_, progress, now_boot_us) for id_, progress in self._progress.items() if id_ in voters
        )
        return 2 * stalled >= len(voters)

    @staticmethod
    def _advance_match(progress: Progress, index: int, turn: Turn) -> None:
        if index > progress.match_index:
            progress.match_index, progress.matched_boot_us = index, turn.now.boot_us

    @staticmethod
    def _has_lost(progress: Progress, message: Appended) -> bool:
        """Whether a response proves that the follower has lost acknowledged entries.

        Within a term, a follower's log never shrinks below what it acknowledged to the leader. A response to an Append
        that was sent before the leader learned `match_index` may simply be delayed, and proves nothing.
        """
        return message.last_index < progress.match_index and message.sent_boot_us > progress.matched_boot_us

    def _exclude_follower(self, node_id: str, progress: Progress, turn: Turn) -> None:
        """Exclude a follower that has lost entries, and perhaps its vote, for the rest of the term, and raise an
        alarm."""
        progress.forgotten_index, progress.match_index = progress.match_index, 0
        progress.beat_boot_us = 0
        text = f"the agent {node_id[:8]} has lost entries that it had acknowledged: check its disk; it will rejoin"
        turn.at_once(Alarm("amnesia", text))

    def on_snapshot_sent(self, node_id: str, *, arrived: bool) -> None:
        """Record whether a snapshot transfer succeeded. The follower's next response shows how far its log reaches."""
        if progress := self._progress.get(node_id):
            progress.snapshot = progress.snapshot and arrived
            progress.arrived, progress.arrived_beat_us = progress.snapshot, progress.beat_boot_us

    def count_copies(self, now_boot_us: int) -> None:
        """Advance the commit index to the last entry that a majority has on disk, if that entry is of the current
        term."""
        raft = self._raft
        if raft.role != "leader":
            return
        matches = sorted(map(self._durable_at, raft.voters))
        if not matches:
            return
        index = matches[(len(matches) - 1) // 2]
        index = self._await_second_copy(index, now_boot_us)
        if index > raft.commit_index and raft.log.term_at(index) == raft.term:
            raft.commit_index = index

    def _await_second_copy(self, index: int, now_boot_us: int) -> int:
        """Return the index to commit: `index`, or a lower one while a sole voter waits for a learner to copy the
        entries."""
        learners = () if self._needs_others() else self._progress.items()
        living = [
            progress.match_index for id_, progress in learners if not self._is_offline(id_, progress, now_boot_us)
        ]
        if not any(living):
            self._second.forget()
            return index
        return self._second.advance(index, max(living), self._raft.log.last_index, now_boot_us)

    def _durable_at(self, node_id: str) -> int:
        if node_id == self._raft.node_id:
            return self._raft.durable_index
        progress = self._progress.get(node_id)
        return progress.match_index if progress else 0
