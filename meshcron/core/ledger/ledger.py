"""The embedded ledger (`interface.Ledger`): proposes entries, and hears what is committed and at which fence."""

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

UPGRADE_ALL = "upgrade every agent; the cluster follows by itself"


class RaftLedger:
    """Term, vote and log of one agent, and its part in replicating the log."""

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
        """`protocol`: the protocol that the cluster speaks now. Raises NewerProtocol."""
        self._vocabulary = protocol_schema
        self._protocol = protocol
        self._raft = RaftState(node_id, timing, protocol_schema, loaded.ballot, loaded.log, applied)
        self._election = Election(self._raft, priority_of, mark_cluster_us)
        self._replication = Replication(self._raft)
        self._follower = Follower(self._raft)
        self.has_forgotten = False
        """True once this agent's log ends before entries that it has acknowledged. Then it must not vote, and its
        copies do not count."""
        self._lost_leader = True
        """Whether the leader was silent for so long, when we last looked, that the others may have a new one."""
        known = frozenset(member.node_id for member in loaded.members if member.voter)
        if known:
            self._raft.rosters.append((applied[0], known))
        for row in loaded.log:
            if row.index > applied[0]:
                self._raft.note(row.index, protocol_schema.decode(row.body))

    # what others may know

    @property
    def term(self) -> int:
        """The highest term this agent knows of."""
        return self._raft.term

    @property
    def leads(self) -> bool:
        """Whether this agent leads in `term`."""
        return self._raft.role == "leader"

    @property
    def role(self) -> str:
        """follower, asking, candidate or leader."""
        return self._raft.role

    @property
    def leader(self) -> str:
        """Node id of this term's leader. "" while none is heard: a leader that we lost may lead no longer, and does not
        get what we send."""
        return "" if self._lost_leader else self._raft.leader

    @property
    def first_index(self) -> int:
        """The index of the first entry of the leader's own term. The state is current once that entry is applied."""
        return self._raft.first_index

    @property
    def voters(self) -> frozenset[str]:
        """The node ids of the agents whose votes and copies count."""
        return self._raft.voters

    @property
    def votes(self) -> bool:
        """Whether this agent is a voter, as far as its own log tells."""
        return self._raft.votes

    def stand_back(self, voters: frozenset[str]) -> None:
        """Ask nobody for votes: others vote now, and the log went on without this agent."""
        self._raft.rosters = [(self._raft.commit_index, voters)]

    @property
    def commit_index(self) -> int:
        """The last entry known to be committed."""
        return self._raft.commit_index

    @property
    def last_index(self) -> int:
        return self._raft.log.last_index

    @property
    def last_term(self) -> int:
        return self._raft.log.last_term

    @property
    def syncing(self) -> bool:
        """True while entries are being written to the disk. More entries gathered meanwhile share the next write."""
        return self._raft.syncing

    def has_lost_leader(self, now_boot_us: int) -> bool:
        """Whether no leader was heard within the time that keeps a voter sticky."""
        raft = self._raft
        if raft.role == "leader":
            return False
        return not raft.leader or now_boot_us - raft.heard_boot_us >= raft.patience_us

    # time

    def start(self, turn: Turn) -> None:
        self._election.start(turn)

    def recover(self) -> None:
        """Let this agent alone vote from here on, as an operator asked (`recover`). Call it before `start`; the first
        entry tells all members."""
        self._raft.rosters.append((self._raft.log.last_index, frozenset({self._raft.node_id})))

    def form(self, turn: Turn) -> None:
        """Become the first and only voter of a new cluster; its first entry must be Formed."""
        self._raft.rosters = [(0, frozenset({self._raft.node_id}))]
        self._election.start(turn)

    def next_wakeup(self, now_boot_us: int) -> int | None:
        """The time of the next timer, on the clock that counts suspension."""
        applying = now_boot_us if self.has_committed() else None
        return earliest(self._election.next_wakeup(), self._replication.next_wakeup(now_boot_us), applying)

    def check_lease(self, turn: Turn) -> str:
        """Stop leading if this leader must, before anything else happens in this turn. Returns the reason, or ""."""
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
        """Take in this agent's own evidence that another agent's process is gone."""
        self._election.gone(node_id, turn)

    def won(self) -> Clocks | None:
        """The clocks of the voters, once after a majority has voted for this agent; then call `lead`, and propose the
        term's first entry."""
        if not self._election.won:
            return None
        self._election.won = False
        return self._election.clocks() if self._raft.role == "candidate" else None

    def lead(self, turn: Turn) -> None:
        self._lost_leader = False
        self._replication.lead(turn)

    # messages

    def message(self, sender: str, message: LedgerMessage, turn: Turn) -> bool:
        """Take in a message of another voter. Returns True where it shows that the leader lives."""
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
        """Send each holder of the log the entries that it lacks. A leader does so once a turn, at its end."""
        if self._raft.role == "leader":
            self._replication.follow(others - {self._raft.node_id}, turn)
            self._replication.send(turn, cluster_us)

    def turn_closed(self, n: int, boot_us: int) -> None:
        """Learn the number of the Persist that carries what this turn wrote."""
        self._raft.turn_closed(n, boot_us)

    def persisted(self, n: int, now_boot_us: int) -> None:
        """Everything up to Persist n is durable here: count our own vote and copy."""
        self._raft.persisted(n)
        self._election.persisted(n)
        self._replication.count_copies(now_boot_us)

    # entries

    def propose(self, entry: Entry, turn: Turn) -> int:
        """Append an entry; it is committed when `take_committed` gives it back, on every agent. Returns its index.

        Raises NotLeader, TooLarge, Conflict (of a later protocol than the cluster speaks); none changes anything.
        """
        return self.propose_all((entry,), turn)

    def propose_all(self, some: Sequence[Entry], turn: Turn) -> int:
        """Append entries that belong together: all of them or none. Returns the index of the last one."""
        spoken = max([self._protocol(), *(entry.protocol for entry in some if isinstance(entry, ProtocolVersion))])
        bodies = [self._body(entry, spoken, turn) for entry in some]
        return [self._raft.append(entry, body, turn) for entry, body in zip(some, bodies, strict=True)][-1]

    def _body(self, entry: Entry, spoken: int, turn: Turn) -> bytes:
        """The text of an entry as the log holds it. Raises what `propose` raises."""
        if self._raft.role != "leader" or self._replication.is_handing_over(turn.now.boot_us):
            raise NotLeader("this agent does not lead")
        needed = self._vocabulary.needs(entry)
        if needed > spoken:
            raise Conflict("protocol", f"this needs protocol {needed}, the cluster speaks {spoken}", UPGRADE_ALL)
        body = entries.encode(entry)
        if len(body) > ENTRY_BYTES_MAX:
            raise TooLarge("body", f"the change takes {len(body)} bytes", f"at most {ENTRY_BYTES_MAX}")
        return body

    def speaks(self, kind: type[Struct]) -> bool:
        """Whether all agents of the cluster can read entries of this kind."""
        return self._vocabulary.kinds.get(kind, FIRST) <= self._protocol()

    def can_propose(self, now_boot_us: int) -> bool:
        return self._raft.role == "leader" and not self._replication.is_handing_over(now_boot_us)

    def waiting_entries(self) -> list[Entry]:
        """Entries in the log that are not applied yet."""
        return self._raft.waiting_entries()

    def has_committed(self) -> bool:
        """True while `take_committed` has something to give."""
        return self._raft.has_committed()

    def take_committed(self) -> Committed:
        """The next committed entry, in order, once each."""
        return self._raft.take_committed()

    def cut(self, turn: Turn) -> None:
        self._raft.cut(turn)

    def erase(self, index: int, turn: Turn) -> None:
        """Forget the applied entries up to `index`, and have the store erase the old versions of its rows."""
        self._raft.erase(index, turn)

    # snapshots

    def holds(self, index: int, term: int) -> bool:
        """Whether our log has this entry: then it has all before it as well."""
        return self._raft.log.term_at(index) == term

    def installed(self, index: int, term: int, crc: int, voters: frozenset[str]) -> None:
        """A snapshot took the place of catalog and log."""
        self._raft.reset(index, term, crc, voters)

    def snapshot_sent(self, node_id: str, *, arrived: bool) -> None:
        """A follower has taken over the snapshot that we sent, or has not."""
        self._replication.snapshot_sent(node_id, arrived=arrived)

    # who votes

    def roster_may_change(self) -> bool:
        """Whether the next change of voters may begin: the last one is committed, and so is an entry of this leader's
        own term."""
        raft = self._raft
        return self.leads and raft.roster_is_committed() and raft.commit_index >= raft.first_index

    def lag(self, node_id: str) -> int | None:
        """How many entries a follower lacks; None = it holds no log yet."""
        one = self._replication.progress(node_id)
        return None if one is None or not one.match_index else self.last_index - one.match_index

    def hand_over_to(self, priorities: Mapping[str, int], health: Mapping[str, VoterHealth], stable_us: int) -> str:
        """The voter that should lead instead: it has the whole log and a higher priority than this agent. "" = there is
        none."""
        mine = priorities[self._raft.node_id]
        better = [
            (priorities[one], one)
            for one in self.voters
            if one in health and priorities.get(one, 0) > mine and self.lag(one) == 0
            if health[one].stable_us >= stable_us
        ]
        return max(better)[1] if better else ""

    def heir(self, health: Mapping[str, VoterHealth]) -> str:
        """A voter that has the whole log and could lead in our place. "" = there is none."""
        able = [one for one in self.voters if one in health and self.lag(one) == 0 and health[one].stable_us]
        return max(able, key=lambda one: (health[one].stable_us, one), default="")

    def hand_over(self, to: str, turn: Turn) -> None:
        """Ask a voter to stand for leader. Nothing is proposed until it has won, or has had its time."""
        self._replication.hand_over(to, turn)
