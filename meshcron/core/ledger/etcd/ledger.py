"""The etcd ledger: the owner of a key in etcd is the leader, and an entry is committed when etcd has it.

etcd replaces only the votes and the count of durable copies. Replicas still get the log from the leader, and their
databases are caches. DESIGN.md has the rules, and ../interface.py documents the methods.
"""

from __future__ import annotations

from meshcron.core.effects import Send
from meshcron.core.events import EtcdResponse, SnapshotArrived
from meshcron.core.ledger.base import BaseLedger
from meshcron.core.ledger.etcd.election import EtcdElection
from meshcron.core.ledger.interface import Clocks, LedgerHost, LedgerMessage
from meshcron.core.ledger.raft_state import RaftState
from meshcron.core.ledger.replication import DISK_STALLED, Replication
from meshcron.core.settings import Settings
from meshcron.core.timing import earliest
from meshcron.core.turn import Turn
from meshcron.formats.ledger_messages import Append, Appended, Forgotten, TakeOver
from meshcron.formats.messages import Heartbeat
from meshcron.formats.rows import Loaded, LogPosition

LEASE_EXPIRED = "etcd did not renew its lease in time"


class CommittedReplication(Replication):
    """Sends followers only the entries that etcd already has. Their responses neither commit nor renew anything."""

    def end_index(self) -> int:
        return self._raft.commit_index

    def count_copies(self, now_boot_us: int) -> None:
        """Do nothing: copies on replicas do not commit an entry."""

    def _notify_successor(self, turn: Turn) -> None:
        """Do nothing: the leader steps down before it notifies its successor (`EtcdLedger.enforce_lease`)."""

    def ready_successor(self, now_boot_us: int) -> str:
        """Return the target of a leadership transfer once all entries are committed, applied and sent to it."""
        raft, progress = self._raft, self._progress.get(self._successor)
        if progress is None or not self.is_handing_over(now_boot_us):
            return ""
        return self._successor if min(progress.match_index, raft.applied_index) >= raft.log.last_index else ""

    def next_wakeup(self, now_boot_us: int) -> int | None:
        if self._raft.role != "leader":
            return None
        if self.ready_successor(now_boot_us):
            return now_boot_us
        return earliest(*(self._due_us(id_, progress) for id_, progress in self._progress.items()))


class EtcdLedger(BaseLedger):
    """One agent's part in a cluster on etcd."""

    _replication: CommittedReplication

    def __init__(self, settings: Settings, loaded: Loaded, applied: LogPosition, host: LedgerHost) -> None:
        """Raises NewerProtocol if the log has unknown entries."""
        schema = settings.protocol_schema
        raft = RaftState(settings.node_id, settings.timing, schema, loaded.ballot, loaded.log, applied)
        super().__init__(raft, CommittedReplication(raft), loaded, schema, host.protocol)
        self._election = EtcdElection(raft, settings, host, self._replication.is_disk_stalled)
        self._is_erased = False
        """True if etcd may still have entries that this agent has erased. It replaces them when it leads."""

    # Status queries

    @property
    def problem(self) -> str:
        writer = self._election.writer
        return self._election.problem or (writer.problem if writer is not None else "")

    @property
    def syncing(self) -> bool:
        writer = self._election.writer
        return self._raft.syncing or (writer is not None and writer.is_writing)

    def has_lease(self, now_boot_us: int) -> bool:
        writer = self._election.writer
        return self.leads and writer is not None and now_boot_us < writer.lease_until_us

    # Startup and timers

    def start(self, turn: Turn) -> None:
        self._election.start(turn)

    def form(self, turn: Turn) -> None:
        """Do nothing: the first agent that finds etcd empty forms the cluster."""

    def next_wakeup(self, now_boot_us: int) -> int | None:
        if self.has_committed():
            return now_boot_us
        return earliest(self._election.next_wakeup(now_boot_us), self._replication.next_wakeup(now_boot_us))

    def on_timer(self, turn: Turn) -> None:
        self._lost_leader = self.has_lost_leader(turn.now.boot_us)
        self._election.on_timer(turn)

    # Leadership

    def take_election_win(self, now_boot_us: int) -> Clocks | None:  # noqa: ARG002 - the clocks were read in this turn
        clocks, self._election.clocks = self._election.clocks, None
        return clocks

    def lead(self, turn: Turn) -> None:
        self._lost_leader = False
        self._replication.lead(turn)

    def retire(self, generation: int, turn: Turn) -> bool:
        return self._election.retire(generation, turn)

    def enforce_lease(self, turn: Turn) -> str:
        writer, now_us = self._election.writer, turn.now.boot_us
        if writer is None or not self.leads:
            return ""
        if now_us >= writer.lease_until_us:
            self._election.step_down(LEASE_EXPIRED, turn, may_retry=True)
            return LEASE_EXPIRED
        if self._replication.is_disk_stalled(now_us):
            self._election.step_down(DISK_STALLED, turn)
            return DISK_STALLED
        if successor := self._replication.ready_successor(now_us):
            self._election.step_down("", turn)
            turn.at_once(Send(successor, TakeOver(self.term)))
            return "it transfers leadership"
        return ""

    # Entries

    def send(self, turn: Turn, others: frozenset[str], cluster_us: int) -> None:
        writer = self._election.writer
        if self.leads and writer is not None:
            writer.needs_snapshot |= self._is_erased
            self._is_erased = False
            writer.flush(turn)
        super().send(turn, others, cluster_us)

    def erase(self, index: int, turn: Turn) -> None:
        super().erase(index, turn)
        self._is_erased = True

    # Events

    def on_message(self, sender: str, message: LedgerMessage, turn: Turn) -> bool:
        is_from_leader = False
        match message:
            case Append():
                is_from_leader = self._follower.append(sender, message, turn)
            case Appended():
                self._replication.on_append_response(sender, message, turn)
            case TakeOver() if (sender, message.term) == (self._raft.leader, self.term):
                self._election.take_over(turn)
            case Forgotten():
                self.has_forgotten = self.has_forgotten or self._follower.has_forgotten(sender, message)
            case _:
                pass  # nobody votes
        writer = self._election.writer
        if writer is not None and writer.head.term != self.term:
            self._election.step_down("another agent has opened a later term", turn)
        if is_from_leader:
            self._lost_leader = False
            self._raft.heard_boot_us = turn.now.boot_us
            self._election.on_leader_heard(self.term, turn)
        return is_from_leader

    def on_heartbeat(self, beat: Heartbeat, turn: Turn, *, can_vote: bool) -> None:
        if can_vote:
            self._election.on_heartbeat(beat, turn)
        elif self._election.writer is not None:
            self._election.writer.on_worker_heartbeat(beat, turn)

    def on_write_persisted(self, n: int, now_boot_us: int) -> None:  # noqa: ARG002 - part of the interface
        self._raft.on_write_persisted(n)

    def on_agent_exited(self, node_id: str, turn: Turn) -> None:
        self._election.on_agent_exited(node_id, turn)

    def on_etcd_response(self, response: EtcdResponse, turn: Turn) -> None:
        self._election.on_etcd_response(response, turn)

    def on_snapshot_downloaded(self, snapshot: SnapshotArrived, turn: Turn) -> bool:
        return self._election.on_snapshot_downloaded(snapshot, turn)
