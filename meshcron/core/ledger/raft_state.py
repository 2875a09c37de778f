"""The Raft state of one agent (Raft, figure 2): term, vote, log, commit index and voters."""

from __future__ import annotations

from collections import deque
from typing import Literal

from meshcron.core.ledger.interface import Committed
from meshcron.core.ledger.log import MemoryLog
from meshcron.core.timing import Timing
from meshcron.core.turn import Turn
from meshcron.formats import entries
from meshcron.formats.entries import Entry
from meshcron.formats.protocol import ProtocolSchema
from meshcron.formats.rows import BallotRow, LogCut, LogPosition, LogRow

Role = Literal["follower", "asking", "candidate", "leader"]
"""A Raft role. `asking` is the pre-candidate state, in which the agent collects pre-votes."""

ROLE_CHANGES: dict[tuple[Role, Role], str] = {
    ("follower", "asking"): "election timeout, or the leader's process has exited",
    ("follower", "candidate"): "TakeOver, the only voter, or the leader key in etcd",
    ("asking", "follower"): "a higher-ranked voter campaigns, an Append arrives, or a higher term",
    ("asking", "candidate"): "a majority grants the pre-vote",
    ("candidate", "asking"): "no majority in time",
    ("candidate", "leader"): "a majority of durable votes, including its own",
    ("candidate", "follower"): "an Append arrives, or a higher term",
    ("leader", "follower"): "lease expired, disk stalled for 1 s, no longer a voter, or a higher term",
}
"""The allowed role transitions, with their causes. core/ledger/DESIGN.md has the diagram."""


class RaftState:
    """The Raft state shared by election and replication. Only this package modifies it."""

    def __init__(
        self,
        node_id: str,
        timing: Timing,
        protocol_schema: ProtocolSchema,
        ballot: BallotRow,
        rows: list[LogRow],
        applied: LogPosition,
    ) -> None:
        self.node_id = node_id
        self.timing = timing
        self._vocabulary = protocol_schema
        self.term = max(ballot.term, applied.term, rows[-1].term if rows else 0)
        self.voted_for = ballot.voted_for if ballot.term == self.term else ""
        self._role: Role = "follower"
        self.leader = ""
        """The node id of the current term's leader; "" until a message from it has arrived."""
        self.heard_boot_us = 0
        """When the last message from the leader arrived, or the election timer was restarted."""
        self.election_timeout_us = timing.sticky_us
        """The current election timeout (election_timeout.py)."""
        self.log = MemoryLog.load(rows, applied)
        self.commit_index = applied.index
        self.applied_index = applied.index
        self.durable_index = self.log.last_index
        self.first_index = 0
        """The index of the first entry of this leader's term."""
        self.vote_persist = 0
        """The number of the Persist effect that stores this agent's vote for itself, or -1 until that effect has a
        number."""
        self.rosters: list[tuple[int, frozenset[str]]] = []
        """The history of voter sets, as (log index, voters). The last one applies, committed or not (Raft, section
        6)."""
        self._decoded: dict[int, Entry] = {}
        self._unsynced: deque[tuple[int, int, int]] = deque()
        self._touched = False

    # Voters

    @property
    def voters(self) -> frozenset[str]:
        """The node ids of the voters, which count toward the quorum. Empty until a cluster is formed or joined."""
        return self.rosters[-1][1] if self.rosters else frozenset()

    @property
    def votes(self) -> bool:
        """Whether this agent may vote and be a candidate: it is a voter, or its removal from the voters is not
        committed yet.

        An agent that is being removed may be the only one that can win an election. Then nobody else could commit the
        removal (Ongaro's dissertation, 4.2.2). Such an agent does not count toward the majority.
        """
        for index, roster in reversed(self.rosters):
            if self.node_id in roster:
                return True
            if index <= self.commit_index:
                break
        return False

    def is_majority(self, some: set[str] | frozenset[str]) -> bool:
        return 2 * len(self.voters & some) > len(self.voters)

    # Term and log

    @property
    def role(self) -> Role:
        return self._role

    def become(self, role: Role) -> None:
        """Change the Raft role. A transition missing from ROLE_CHANGES is a bug, and crashes the agent."""
        if role != self._role:
            assert (self._role, role) in ROLE_CHANGES, f"{self._role} becomes {role}"
            self._role = role

    def enter_term(self, term: int, turn: Turn, vote: str = "") -> None:
        """Advance to a higher term, or cast a vote in the current one. Both are persisted before other agents learn of
        them."""
        assert term > self.term or (term == self.term and not self.voted_for), "a term or a vote is taken back"
        if term > self.term:
            self.leader = ""
            self.become("candidate" if vote == self.node_id else "follower")
        self.term, self.voted_for = term, vote
        turn.write(BallotRow(term, vote))

    def append(self, entry: Entry, body: bytes, turn: Turn) -> int:
        row = self.log.append(self.term, body)
        # Decode the entry as followers will. Equal values may serialize differently (msgspec omits a value that is the
        # default object itself), and the leader must derive the same rows as the followers.
        self._decoded[row.index] = self._vocabulary.decode(body)
        self.note(row.index, entry)
        turn.write(row)
        self._touched = True
        return row.index

    def take(self, row: LogRow, turn: Turn) -> bool:
        """Append an entry received from the leader. Returns False if its chained CRC does not match. Raises
        NewerProtocol."""
        if not self.log.take(row):
            return False
        entry = self._vocabulary.decode(row.body)
        self._decoded[row.index] = entry
        self.note(row.index, entry)
        turn.write(row)
        self._touched = True
        return True

    def truncate(self, first: int) -> None:
        """Remove the uncommitted entries from index `first` on, because they conflict with the leader's log."""
        assert first > self.commit_index, "a committed entry would be taken back"
        self.log.truncate(first)
        self.rosters = [roster for roster in self.rosters if roster[0] < first]
        self._decoded = {index: entry for index, entry in self._decoded.items() if index < first}
        self.durable_index = min(self.durable_index, first - 1)
        self._unsynced = deque((n, min(index, first - 1), boot_us) for n, index, boot_us in self._unsynced)

    def note(self, index: int, entry: Entry) -> None:
        """Update the voter set if a newly appended entry changes it. The change applies before it is committed."""
        if isinstance(entry, entries.Formed | entries.Recovered):
            self.rosters.append((index, frozenset({entry.member.node_id})))
        elif isinstance(entry, entries.Roster):
            self.rosters.append((index, frozenset(entry.voters)))

    def roster_is_committed(self) -> bool:
        """Whether the last change of the voter set is committed."""
        return not self.rosters or self.rosters[-1][0] <= self.commit_index

    # Durability

    def on_turn_closed(self, n: int, boot_us: int) -> None:
        if self.vote_persist == -1:
            self.vote_persist = n
        if self._touched:
            self._unsynced.append((n, self.log.last_index, boot_us))
            self._touched = False

    def on_write_persisted(self, n: int) -> None:
        while self._unsynced and self._unsynced[0][0] <= n:
            self.durable_index = max(self.durable_index, self._unsynced.popleft()[1])

    @property
    def syncing(self) -> bool:
        """Whether log entries are being written to disk."""
        return bool(self._unsynced)

    def syncing_since_us(self) -> int | None:
        """Return when the oldest unfinished log write began, or None if all entries are durable."""
        return self._unsynced[0][2] if self._unsynced else None

    # Committed entries

    def has_committed(self) -> bool:
        return self.applied_index < self.commit_index

    def take_committed(self) -> Committed:
        self.applied_index += 1
        row = self.log.row(self.applied_index)
        entry = self._decoded.pop(row.index, None) or self._vocabulary.decode(row.body)
        return Committed(row.index, row.term, row.crc, entry)

    def waiting_entries(self) -> list[Entry]:
        rows = self.log.after(self.applied_index, 1 << 40)
        return [self._decoded.get(row.index) or self._vocabulary.decode(row.body) for row in rows]

    def cut(self, turn: Turn) -> None:
        """Compact the log if it has grown too long. Compacting in bulk keeps the cost per entry low."""
        base = self.log.cut(self.applied_index)
        if base is not None:
            turn.write(LogCut(base))

    def erase(self, index: int, turn: Turn) -> None:
        if self.log.base_index < index <= self.applied_index:
            self.log.cut_through(index)
        turn.write(LogCut(self.log.base_index, erase=True))

    def reset(self, index: int, term: int, crc: int, voters: frozenset[str]) -> None:
        self.log.reset(index, term, crc)
        self.rosters = [(index, voters)]
        self._decoded.clear()
        self._unsynced.clear()
        self.commit_index = self.applied_index = index
        self.durable_index = 0
        self._touched = True  # becomes durable with the write that installs the snapshot
