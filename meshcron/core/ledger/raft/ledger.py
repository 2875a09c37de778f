"""The embedded ledger: the voters elect a leader and commit entries among themselves, with Raft."""

from __future__ import annotations

from collections.abc import Callable

from meshcron.core.effects import Alarm
from meshcron.core.events import EtcdResponse, SnapshotArrived
from meshcron.core.ledger.base import BaseLedger
from meshcron.core.ledger.interface import Clocks, LedgerMessage
from meshcron.core.ledger.raft.election import Election
from meshcron.core.ledger.raft_state import RaftState
from meshcron.core.ledger.replication import LEASE_LOST, Replication
from meshcron.core.timing import Timing, earliest
from meshcron.core.turn import Turn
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
from meshcron.formats.messages import Heartbeat
from meshcron.formats.protocol import FIRST, PROTOCOL_SCHEMA, ProtocolSchema
from meshcron.formats.rows import Loaded, LogPosition


class RaftLedger(BaseLedger):
    """One agent's Raft node: its term, vote and log, and its part in elections and replication."""

    problem = ""

    def __init__(
        self,
        node_id: str,
        timing: Timing,
        loaded: Loaded,
        applied: LogPosition,
        *,
        priority_of: Callable[[str], int],
        mark_cluster_us: Callable[[], int],
        protocol_schema: ProtocolSchema = PROTOCOL_SCHEMA,
        protocol: Callable[[], int] = lambda: FIRST,
        members: Callable[[], int] = lambda: 1,
    ) -> None:
        """`protocol` returns the cluster's current protocol version. Raises NewerProtocol if the log has unknown
        entries."""
        raft = RaftState(node_id, timing, protocol_schema, loaded.ballot, loaded.log, applied)
        super().__init__(raft, Replication(raft, members), loaded, protocol_schema, protocol)
        self._election = Election(raft, priority_of, mark_cluster_us)

    # Status queries

    @property
    def syncing(self) -> bool:
        return self._raft.syncing

    def has_lease(self, now_boot_us: int) -> bool:
        return self.can_propose(now_boot_us) and not self._replication.has_lease_expired(now_boot_us)

    # Startup and timers

    def start(self, turn: Turn) -> None:
        self._election.start(turn)

    def form(self, turn: Turn) -> None:
        self._raft.rosters = [(0, frozenset({self._raft.node_id}))]
        self._election.start(turn)

    def next_wakeup(self, now_boot_us: int) -> int | None:
        applying = now_boot_us if self.has_committed() else None
        return earliest(self._election.next_wakeup(), self._replication.next_wakeup(now_boot_us), applying)

    def enforce_lease(self, turn: Turn) -> str:
        why = self._replication.why_step_down(turn)
        if why:
            self._raft.become("follower")
            self._raft.leader = ""
            turn.at_once(Alarm("stepped_down", f"no longer leader of term {self.term}: {why}"))
            if why == LEASE_LOST:
                self._election.on_lease_lost()
            self._election.on_leader_heard(turn)
        return why

    def on_timer(self, turn: Turn) -> None:
        self._lost_leader = self.has_lost_leader(turn.now.boot_us)
        self._election.on_timer(turn)
        self._replication.count_copies(turn.now.boot_us)

    def retire(self, generation: int, turn: Turn) -> bool:  # noqa: ARG002 - part of the interface
        return True

    def on_agent_exited(self, node_id: str, turn: Turn) -> None:
        self._election.on_agent_exited(node_id, turn)

    def take_election_win(self, now_boot_us: int) -> Clocks | None:
        if not self._election.won:
            return None
        self._election.won = False
        return self._election.clocks(now_boot_us) if self._raft.role == "candidate" else None

    def lead(self, turn: Turn) -> None:
        self._lost_leader = False
        self._replication.lead(turn)

    # Messages

    def on_message(self, sender: str, message: LedgerMessage, turn: Turn) -> bool:
        match message:
            case PreVote():
                self._election.on_pre_vote(sender, message, turn)
            case PreVoteReply():
                self._election.on_pre_vote_reply(sender, message, turn)
            case Vote():
                self._election.on_vote(sender, message, turn)
            case VoteReply():
                self._election.on_vote_reply(sender, message, turn)
            case Append():
                if not self._election.ignores(sender, message, turn) and self._follower.append(sender, message, turn):
                    self._election.on_leader_heard(turn)
                    self._lost_leader = False
                    return True
            case Appended() if message.term > self.term and self.leads and self._replication.progress(sender):
                self._election.yield_to_candidate(message.term, turn)
            case Appended():
                self._replication.on_append_response(sender, message, turn)
            case TakeOver():
                self._election.take_over(sender, message, turn)
            case Forgotten():
                self.has_forgotten = self.has_forgotten or self._follower.has_forgotten(sender, message)
        return False

    def on_write_persisted(self, n: int, now_boot_us: int) -> None:
        self._raft.on_write_persisted(n)
        self._election.on_write_persisted(n)
        self._replication.count_copies(now_boot_us)

    # Inputs that only the etcd ledger uses

    def on_heartbeat(self, beat: Heartbeat, turn: Turn, *, can_vote: bool) -> None:
        """Ignore the heartbeat: Raft relies on its own messages only."""

    def on_etcd_response(self, response: EtcdResponse, turn: Turn) -> None:  # noqa: ARG002 - part of the interface
        raise AssertionError(f"{type(response).__name__} without a request to etcd")

    def on_snapshot_downloaded(self, snapshot: SnapshotArrived, turn: Turn) -> bool:  # noqa: ARG002 - as above
        raise AssertionError(f"snapshot {snapshot.index} without a request to etcd")
