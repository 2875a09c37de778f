"""The Raft implementation of `interface.Ledger`. It combines election, replication and the follower's side."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from msgspec import Struct

from meshcron.core.effects import Alarm
from meshcron.core.ledger.election import Election
from meshcron.core.ledger.follower import Follower
from meshcron.core.ledger.interface import Clocks, Committed, VoterHealth
from meshcron.core.ledger.raft_state import RaftState
from meshcron.core.ledger.replication import LEASE_LOST, Replication
from meshcron.core.timing import Timing, earliest
from meshcron.core.turn import Turn
from meshcron.errors import Conflict, NotLeader, TooLarge
from meshcron.formats import entries
from meshcron.formats.entries import ENTRY_BYTES_MAX, Entry, ProtocolVersion
from meshcron.formats.ledger_messages import (
    Append,
    Appended,
    Forgotten,
    PreVote,
    PreVoteReply,
    TakeOver,
    Vote,
    VoteReply,
)
from meshcron.formats.protocol import FIRST, PROTOCOL_SCHEMA, ProtocolSchema
from meshcron.formats.rows import Loaded

LedgerMessage = PreVote | PreVoteReply | Vote | VoteReply | Append | Appended | TakeOver | Forgotten

UPGRADE_ALL = "upgrade every machine; the cluster then switches automatically"


class RaftLedger:
    """One agent's Raft node: its term, vote and log, and its part in elections and replication."""

    def __init__(
        self,
        node_id: str,
        timing: Timing,
        loaded: Loaded,
        applied: tuple[int, int, int],
        *,
        priority_of: Callable[[str], int],
        mark_cluster_us: Callable[[], int],
        protocol_schema: ProtocolSchema = PROTOCOL_SCHEMA,
        protocol: Callable[[], int] = lambda: FIRST,
    ) -> None:
        """`protocol` returns the cluster's current protocol version. Raises NewerProtocol if the log has unknown
        entries."""
        self._vocabulary = protocol_schema
        self._protocol = protocol
        self._raft = RaftState(node_id, timing, protocol_schema, loaded.ballot, loaded.log, applied)
        self._election = Election(self._raft, priority_of, mark_cluster_us)
        self._replication = Replication(self._raft)
        self._follower = Follower(self._raft)
        self.has_forgotten = False
        """True once this agent has lost entries that it had acknowledged. It must then neither vote nor count toward a
        quorum."""
        self._lost_leader = True
        """Whether the leader had been silent for a whole election timeout at the last check."""
        known = frozenset(member.node_id for member in loaded.members if member.voter)
        if known:
            self._raft.rosters.append((applied[0], known))
        for row in loaded.log:
            if row.index > applied[0]:
                self._raft.note(row.index, protocol_schema.decode(row.body))

    # Status queries

    @property
    def term(self) -> int:
        """The highest Raft term that this agent has seen."""
        return self._raft.term

    @property
    def leads(self) -> bool:
        """Whether this agent is the leader of the current term."""
        return self._raft.role == "leader"

    @property
    def role(self) -> str:
        """The Raft role: follower, asking (pre-candidate), candidate or leader."""
        return self._raft.role

    @property
    def leader(self) -> str:
        """The node id of the current leader, or "" if no leader has been heard within the election timeout.

        A leader that has been silent for so long may be deposed or unreachable.
        """
        return "" if self._lost_leader else self._raft.leader

    @property
    def first_index(self) -> int:
        """The index of the first entry of this leader's term. The state is up to date once that entry is applied."""
        return self._raft.first_index

    @property
    def voters(self) -> frozenset[str]:
        """The node ids of the voters, which count toward the quorum."""
        return self._raft.voters

    @property
    def votes(self) -> bool:
        """Whether this agent is a voter according to its own log."""
        return self._raft.votes

    def stop_campaigning(self, voters: frozenset[str]) -> None:
        """Stop starting elections, by replacing the voter set with `voters`, which no longer includes this agent.

        This is needed when this agent's log lacks the entry that removed it from the voters.
        """
        self._raft.rosters = [(self._raft.commit_index, voters)]

    @property
    def commit_index(self) -> int:
        """The index of the last entry known to be committed."""
        return self._raft.commit_index

    @property
    def last_index(self) -> int:
        return self._raft.log.last_index

    @property
    def last_term(self) -> int:
        return self._raft.log.last_term

    @property
    def syncing(self) -> bool:
        """Whether entries are being written to disk. Entries batched meanwhile share the next write."""
        return self._raft.syncing

    def has_lost_leader(self, now_boot_us: int) -> bool:
        """Whether this agent has received nothing from a leader within the election timeout."""
        raft = self._raft
        if raft.role == "leader":
            return False
        return not raft.leader or now_boot_us - raft.heard_boot_us >= raft.patience_us

    # Startup and timers

    def start(self, turn: Turn) -> None:
        self._election.start(turn)

    def recover(self) -> None:
        """Make this agent the only voter, for `meshcron recover`. Call this before `start`.

        The other members learn of the recovery from the first entries of the new term.
        """
        self._raft.rosters.append((self._raft.log.last_index, frozenset({self._raft.node_id})))

    def form(self, turn: Turn) -> None:
        """Bootstrap a new cluster with this agent as the only voter. The cluster's first entry must be Formed."""
        self._raft.rosters = [(0, frozenset({self._raft.node_id}))]
        self._election.start(turn)

    def next_wakeup(self, now_boot_us: int) -> int | None:
        """Return the monotonic time at which the next Raft timer expires."""
        applying = now_boot_us if self.has_committed() else None
        return earliest(self._election.next_wakeup(), self._replication.next_wakeup(now_boot_us), applying)

    def check_lease(self, turn: Turn) -> str:
        """Step down if this agent may no longer be the leader. Returns the reason, or "" if it did not step down.

        Call this before handling each event.
        """
        why = self._replication.why_step_down(turn)
        if why:
            self._raft.become("follower")
            self._raft.leader = ""
            turn.at_once(Alarm("stepped_down", f"no longer leader of term {self.term}: {why}"))
            if why == LEASE_LOST:
                self._election.lease_lost()
            self._election.heard_leader(turn)
        return why

    def woke(self, turn: Turn) -> None:
        self._lost_leader = self.has_lost_leader(turn.now.boot_us)
        self._election.woke(turn)
        self._replication.count_copies(turn.now.boot_us)

    def gone(self, node_id: str, turn: Turn) -> None:
        """Report that another agent's process has exited. If that agent was the leader, an election starts early."""
        self._election.gone(node_id, turn)

    def won(self) -> Clocks | None:
        """Return the voters' clock readings if this agent has won an election since the last call; otherwise None.

        The caller must then call `lead` and propose the first entry of the term.
        """
        if not self._election.won:
            return None
        self._election.won = False
        return self._election.clocks() if self._raft.role == "candidate" else None

    def lead(self, turn: Turn) -> None:
        self._lost_leader = False
        self._replication.lead(turn)

    # Messages

    def message(self, sender: str, message: LedgerMessage, turn: Turn) -> bool:
        """Handle a Raft message. Returns True if it is a valid Append, which shows that the leader is alive."""
        match message:
            case PreVote():
                self._election.pre_vote(sender, message, turn)
            case PreVoteReply():
                self._election.pre_vote_reply(sender, message, turn)
            case Vote():
                self._election.vote(sender, message, turn)
            case VoteReply():
                self._election.vote_reply(sender, message, turn)
            case Append():
                if not self._election.ignores(sender, message, turn) and self._follower.append(sender, message, turn):
                    self._election.heard_leader(turn)
                    self._lost_leader = False
                    return True
            case Appended():
                self._replication.appended(sender, message, turn)
            case TakeOver():
                self._election.take_over(sender, message, turn)
            case Forgotten():
                self.has_forgotten = self.has_forgotten or self._follower.has_forgotten(sender, message)
        return False

    def send(self, turn: Turn, others: frozenset[str], cluster_us: int) -> None:
        """Send each replica in `others` the entries that it is missing. The leader calls this after every event."""
        if self._raft.role == "leader":
            self._replication.follow(others - {self._raft.node_id}, turn)
            self._replication.send(turn, cluster_us)

    def turn_closed(self, n: int, boot_us: int) -> None:
        """Record that disk write number `n` (a Persist effect) contains the vote and entries of the event just
        handled."""
        self._raft.turn_closed(n, boot_us)

    def persisted(self, n: int, now_boot_us: int) -> None:
        """Count this agent's own vote and log entries, now that all writes up to number `n` are durable."""
        self._raft.persisted(n)
        self._election.persisted(n)
        self._replication.count_copies(now_boot_us)

    # Entries

    def propose(self, entry: Entry, turn: Turn) -> int:
        """Append an entry to the log and return its index. Once committed, `take_committed` returns it on every
        replica.

        Raises NotLeader, TooLarge, or Conflict if the entry needs a newer protocol version. An error changes nothing.
        """
        return self.propose_all((entry,), turn)

    def propose_all(self, some: Sequence[Entry], turn: Turn) -> int:
        """Append several entries, either all or none. Returns the index of the last one."""
        spoken = max([self._protocol(), *(entry.protocol for entry in some if isinstance(entry, ProtocolVersion))])
        bodies = [self._body(entry, spoken, turn) for entry in some]
        return [self._raft.append(entry, body, turn) for entry, body in zip(some, bodies, strict=True)][-1]

    def _body(self, entry: Entry, spoken: int, turn: Turn) -> bytes:
        """Validate and serialize an entry for the log. Raises the same errors as `propose`."""
        if self._raft.role != "leader" or self._replication.is_handing_over(turn.now.boot_us):
            raise NotLeader("this agent is not the leader")
        needed = self._vocabulary.needs(entry)
        if needed > spoken:
            raise Conflict("protocol", f"this needs protocol {needed}, but the cluster uses {spoken}", UPGRADE_ALL)
        body = entries.encode(entry)
        if len(body) > ENTRY_BYTES_MAX:
            raise TooLarge("body", f"the change takes {len(body)} bytes", f"at most {ENTRY_BYTES_MAX}")
        return body

    def speaks(self, kind: type[Struct]) -> bool:
        """Whether the cluster's protocol version supports entries of this kind."""
        return self._vocabulary.kinds.get(kind, FIRST) <= self._protocol()

    def can_propose(self, now_boot_us: int) -> bool:
        return self._raft.role == "leader" and not self._replication.is_handing_over(now_boot_us)

    def waiting_entries(self) -> list[Entry]:
        """Return the entries that are in the log but not applied yet."""
        return self._raft.waiting_entries()

    def has_committed(self) -> bool:
        """Whether there are committed entries that have not been applied yet."""
        return self._raft.has_committed()

    def take_committed(self) -> Committed:
        """Return the next committed entry to apply. Each entry is returned once, in log order."""
        return self._raft.take_committed()

    def cut(self, turn: Turn) -> None:
        self._raft.cut(turn)

    def erase(self, index: int, turn: Turn) -> None:
        """Compact the log up to `index`, and make the database erase the deleted entries from disk too."""
        self._raft.erase(index, turn)

    # Snapshots

    def holds(self, index: int, term: int) -> bool:
        """Whether the log contains the entry with this index and term, and therefore all entries before it."""
        return self._raft.log.term_at(index) == term

    def installed(self, index: int, term: int, crc: int, voters: frozenset[str]) -> None:
        """Reset the log and the voter set after a snapshot was installed."""
        self._raft.reset(index, term, crc, voters)

    def snapshot_sent(self, node_id: str, *, arrived: bool) -> None:
        """Record whether a snapshot transfer to a follower succeeded."""
        self._replication.snapshot_sent(node_id, arrived=arrived)

    # Voter changes

    def roster_may_change(self) -> bool:
        """Whether the voter set may change: the previous change and an entry of the current term are both committed."""
        raft = self._raft
        return self.leads and raft.roster_is_committed() and raft.commit_index >= raft.first_index

    def lag(self, node_id: str) -> int | None:
        """Return how many entries a follower is behind, or None if it has no log yet."""
        one = self._replication.progress(node_id)
        return None if one is None or not one.match_index else self.last_index - one.match_index

    def hand_over_to(self, priorities: Mapping[str, int], health: Mapping[str, VoterHealth], stable_us: int) -> str:
        """Return the up-to-date voter of higher priority that should take over leadership; "" if there is none."""
        mine = priorities[self._raft.node_id]
        better = [
            (priorities[one], one)
            for one in self.voters
            if one in health and priorities.get(one, 0) > mine and self.lag(one) == 0
            if health[one].stable_us >= stable_us
        ]
        return max(better)[1] if better else ""

    def successor(self, health: Mapping[str, VoterHealth]) -> str:
        """Return any up-to-date voter that could take over leadership; "" if there is none."""
        able = [one for one in self.voters if one in health and self.lag(one) == 0 and health[one].stable_us]
        return max(able, key=lambda one: (health[one].stable_us, one), default="")

    def hand_over(self, to: str, turn: Turn) -> None:
        """Transfer leadership to the voter `to`. Proposals are rejected until it wins or the transfer times out."""
        self._replication.hand_over(to, turn)
