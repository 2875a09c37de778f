"""Leader election on etcd. An agent reads the head, takes the leader key, loads the entries that it lacks, and leads.

Taking the key and opening a term are one transaction, so each term has one leader and the log stands still while the
winner loads it. All waits only affect which agent wins, and when.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import count

from msgspec.structs import replace

from meshcron.core.effects import AcquireLeaderKey, Alarm, CloseHead, DownloadSnapshot, Halt, ReadEtcd, RevokeLease
from meshcron.core.events import EtcdFailed, EtcdRead, EtcdResponse, EtcdWritten, SnapshotArrived
from meshcron.core.ledger.etcd.checks import (
    OTHER_CLUSTER,
    Expectation,
    Position,
    is_left_open,
    trusted_walls,
    verify,
    why_closed,
)
from meshcron.core.ledger.etcd.writer import EtcdWriter
from meshcron.core.ledger.interface import Clocks, LedgerHost
from meshcron.core.ledger.raft_state import RaftState
from meshcron.core.ledger.replication import DISK_STALLED
from meshcron.core.settings import Settings
from meshcron.core.timing import MS, earliest
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant
from meshcron.formats.etcd_values import OUTLIVED, RECOVERING, RESTORED, Head, LeaderRecord
from meshcron.formats.messages import Heartbeat
from meshcron.formats.rows import LogRow

POLL_US = 100 * MS
"""The interval at which an agent without a leader reads the leader key."""

SLOW_POLL_US = 500 * MS
"""The interval while no change is expected soon, for example while etcd rejects requests."""

CHECK_US = 10 * SECOND_US
"""The interval at which every agent reads the head anyway, to detect a restored etcd or a wrong password early."""

NON_VOTER_WAIT_US = 3 * SECOND_US
"""How long other agents leave a free key to the voters, which have the log and the whole history of runs."""

UNREACHABLE_US = 5 * SECOND_US
"""How long the owner of the key may be silent before a member with more connections replaces it."""

INSTALL_US = 60 * SECOND_US
"""How long a candidate keeps the key while it waits for its disk to store a snapshot."""


class EtcdElection:
    """Acquires and gives up the leader key. One of its own requests to etcd is in progress at a time."""

    def __init__(
        self, raft: RaftState, settings: Settings, host: LedgerHost, is_disk_stalled: Callable[[int], bool]
    ) -> None:
        self._raft = raft
        self._settings = settings
        self._host = host
        self._is_disk_stalled = is_disk_stalled
        self.writer: EtcdWriter | None = None
        """Not None while this agent owns the key: as a candidate while it loads the log, and then as the leader."""
        self.clocks: Clocks | None = None
        """Set when this agent is ready to lead, until the ledger reports that."""
        self._requests = count(1)
        self._request: ReadEtcd | AcquireLeaderKey | CloseHead | DownloadSnapshot | None = None
        self._sent_boot_us = 0
        self._expectation: Expectation
        """What this agent knew when it started the last read."""
        self._witnessed = Position()
        """The highest position in the heartbeats of members that are eligible to vote."""
        self._rolled_back_generation: int | None = None
        """The generation of a head that was found to have lost entries. It must be closed, however it grows."""
        self._retiring_for = 0
        """The generation of a recovery without this agent, while the head is not yet checked against it; else 0."""
        self._retired_for = 0
        """The highest generation for which that check is complete."""
        self._timeout_boot_us = 0
        """When the election timeout expires. Each message from the leader postpones it."""
        self._poll_boot_us = 0
        """After the election timeout, the next read starts at this time."""
        self._check_boot_us = 0
        """The next read starts at this time, even if there is a leader."""
        self._owner: tuple[str, int] | None = None
        """The (node id, term) in the leader key at the last read; None = the key was free."""
        self._owner_boot_us: int | None = None
        """Since when the key has been in that state while no leader was heard; None = not observed yet."""
        self._evict: tuple[str, int] | None = None
        """The (node id, term) of a leader whose key the next read removes."""
        self._own_terms: set[int] = set()
        """The terms that this process has tried to open since the last read of a later term."""
        self._etcd_ahead_us: int | None = None
        """How far etcd's wall clock is ahead of this machine's; None = unknown."""
        self._problems: dict[str, str] = {}
        """The current problems by alarm code."""

    @property
    def problem(self) -> str:
        return next(iter(self._problems.values()), "")

    def _report(self, code: str, text: str, turn: Turn) -> None:
        if code not in self._problems:
            turn.at_once(Alarm(code, text))
        self._problems[code] = text

    # Timers

    def start(self, turn: Turn) -> None:
        raft = self._raft
        raft.heard_boot_us = self._check_boot_us = self._timeout_boot_us = turn.now.boot_us
        if raft.voters - {raft.node_id}:
            self._restart_timer(turn.now)
        self.on_timer(turn)

    def _restart_timer(self, now: Instant) -> None:
        timing = self._raft.timing
        self._timeout_boot_us = now.boot_us + timing.sticky_us + self._place() * timing.rank_us
        self._owner_boot_us = None

    def _place(self) -> int:
        """Return the number of voters, other than the leader, that rank higher than this agent."""
        raft, priority_of = self._raft, self._host.priority_of
        mine = priority_of(raft.node_id), raft.node_id
        return sum((priority_of(voter), voter) > mine for voter in raft.voters if voter != raft.leader)

    def _next_read(self) -> int | None:
        if self._request is not None or not self._settings.can_vote:
            return None
        if self._retiring_for:
            return self._poll_boot_us
        if self._raft.role == "leader":
            return self._check_boot_us
        if self.writer is not None:
            return self._poll_boot_us if self._lacks_entries(self.writer) else None
        return min(self._check_boot_us, max(self._timeout_boot_us, self._poll_boot_us))

    def next_wakeup(self, now_boot_us: int) -> int | None:
        if self.writer is None:
            return self._next_read()
        if self._is_ready(now_boot_us):
            return now_boot_us
        expiry = self.writer.lease_until_us if self._raft.role == "leader" else None
        return earliest(self._next_read(), self.writer.next_renewal(), expiry)

    def on_timer(self, turn: Turn) -> None:
        now_us, since_us = turn.now.boot_us, self._raft.syncing_since_us()
        if self._raft.role == "candidate" and since_us is not None and now_us - since_us > INSTALL_US:
            self.step_down(DISK_STALLED, turn)
        writer = self.writer
        if writer is not None and (due_us := writer.next_renewal()) is not None and now_us >= due_us:
            writer.renew(self._record(writer.head.term, turn.now), turn)
        if (due_us := self._next_read()) is not None and now_us >= due_us:
            self._request_read(turn)
        self._lead_if_ready(turn)

    # News from other agents

    def on_leader_heard(self, term: int, turn: Turn) -> None:
        """Postpone the election, because the leader of `term` is alive."""
        if self._evict is not None and term <= self._evict[1]:
            return  # a delayed message from a leader that has exited or stepped down
        self._evict = None
        self._restart_timer(turn.now)
        self._problems.pop("etcd_write", None)
        self._problems.pop("etcd_clock", None)

    def on_heartbeat(self, beat: Heartbeat, turn: Turn) -> None:
        """Note how far the sender has seen the log. An agent without the log hears its leader only this way."""
        position = Position(beat.fence.generation, beat.fence.term, beat.applied_index)
        self._witnessed = self._witnessed.merged(position)
        if self.writer is not None:
            # Replicas get only committed entries. So either this agent was replaced, or etcd has lost entries.
            if position.is_beyond(self.writer.head):
                self.step_down(f"{beat.profile.name} has seen a later term or entry", turn, may_retry=True)
        elif beat.leader == beat.profile.node_id and beat.fence.term >= self._raft.term:
            self.on_leader_heard(beat.fence.term, turn)

    def on_agent_exited(self, node_id: str, turn: Turn) -> None:
        """If `node_id`, whose process has exited, owns the key, remove the key without waiting for its lease."""
        raft = self._raft
        owners = [
            owner for owner in ((raft.leader, raft.term), self._owner) if owner is not None and owner[0] == node_id
        ]
        if owners and self.writer is None:
            self._evict_after(max(owners), self._place() * raft.timing.stand_us, turn)

    def take_over(self, turn: Turn) -> None:
        """Take the key immediately, because the leader has stepped down in favor of this agent."""
        self._evict_after((self._raft.leader, self._raft.term), 0, turn)

    def retire(self, generation: int, turn: Turn) -> bool:
        """Stop competing, and close the head if the recovery to `generation` left it open. Returns True once done."""
        if generation <= self._retired_for or not self._settings.can_vote:
            return True
        self._retiring_for = max(self._retiring_for, generation)
        self.step_down("its cluster was recovered without it", turn)
        return False

    def _evict_after(self, owner: tuple[str, int], delay_us: int, turn: Turn) -> None:
        self._evict = owner
        self._timeout_boot_us = self._poll_boot_us = turn.now.boot_us + delay_us
        if isinstance(self._request, ReadEtcd):
            self._request = None  # its response is out of date
        self.on_timer(turn)

    # Requests and responses

    def _send(self, request: ReadEtcd | AcquireLeaderKey | CloseHead | DownloadSnapshot, turn: Turn) -> None:
        self._request, self._sent_boot_us = request, turn.now.boot_us
        turn.at_once(request)

    def _request_read(self, turn: Turn) -> None:
        raft, now_us, ours = self._raft, turn.now.boot_us, self._host.membership()
        # While another agent owns the key, entries are read only now and then, to compare them with this agent's.
        is_due = now_us >= self._check_boot_us or self._owner is None or self._evict is not None
        with_rows = self.writer is not None or (is_due and raft.commit_index > 0)
        if with_rows or now_us >= self._check_boot_us:
            self._check_boot_us = now_us + CHECK_US
        own = Position(ours.fence.generation, max(raft.term, ours.fence.term), raft.commit_index)
        self._expectation = Expectation(
            membership=ours,
            position=own.merged(self._witnessed),
            commit_index=raft.commit_index,
            commit_crc=raft.log.crc_at(raft.commit_index) if with_rows else None,
        )
        after_index = raft.commit_index if with_rows else None
        self._send(ReadEtcd(request=next(self._requests), after_index=after_index, evict=self._evict), turn)

    def on_etcd_response(self, response: EtcdResponse, turn: Turn) -> None:
        request = self._request
        if request is not None and response.request == request.request:
            self._request, self._poll_boot_us = None, turn.now.boot_us + POLL_US
            if isinstance(response, EtcdFailed):
                self._on_request_failed(response, turn, is_write=isinstance(request, AcquireLeaderKey | CloseHead))
            elif isinstance(response, EtcdRead):
                self._handle_read(response, turn)
            elif isinstance(response, EtcdWritten) and isinstance(request, AcquireLeaderKey):
                self._on_key_acquired(request, response, turn)
        elif self.writer is not None and (failure := self.writer.on_etcd_response(response, turn)):
            why = "its key in etcd has expired or was taken" if failure.kind == "conflict" else failure.why
            self.step_down(why, turn, may_retry=failure.kind == "unavailable")
            self._on_request_failed(failure, turn, is_write=True)
        self._lead_if_ready(turn)

    def _on_request_failed(self, failure: EtcdFailed, turn: Turn, *, is_write: bool) -> None:
        self._evict = None  # the reason for it may be out of date when etcd responds again
        if failure.kind == "unreadable":
            turn.at_once(Halt(failure.why))
        elif failure.kind != "conflict":
            is_refused_write = is_write and failure.kind == "rejected"  # reads still succeed when the quota is full
            self._report("etcd_write" if is_refused_write else "etcd", failure.why, turn)
        if failure.kind in ("rejected", "unreadable"):
            self._poll_boot_us = turn.now.boot_us + SLOW_POLL_US
        if failure.kind != "conflict" and self._raft.role == "candidate":
            self.step_down("", turn)  # it cannot load the log, but another agent may have it

    def _handle_read(self, read: EtcdRead, turn: Turn) -> None:
        self._problems.pop("etcd", None)
        self._note_owner(read, turn.now)
        head, writer = read.head, self.writer
        if self._retiring_for:
            self._close_or_leave(read, turn)
            return
        if writer is not None and self._owner != (self._raft.node_id, writer.head.term):
            self.step_down("its key in etcd has expired or was taken", turn)
        elif writer is not None and head is not None and head.closed == writer.head.closed == RECOVERING:
            return
        verdict = verify(head, read.rows, self._expectation)
        if verdict == "usable" and head is not None and head.generation == self._rolled_back_generation:
            verdict = "rolled_back"
        if verdict in ("usable", "unformed", "replace"):
            self._problems.pop("etcd_closed", None)
            if self.writer is not None:
                self._load(self.writer, read, turn)
            else:
                self._compete(read, turn, is_new=verdict == "unformed", replaces=verdict == "replace")
            return
        self.step_down("the log in etcd can no longer be used", turn)
        self._poll_boot_us = turn.now.boot_us + SLOW_POLL_US
        if verdict == "rolled_back" or head is None:
            self._close(read, RESTORED, turn)
        elif verdict == "closed":
            self._report("etcd_closed", why_closed(head), turn)
        elif verdict == "outlived":
            self._on_cluster_recovered(head.generation, turn)
        else:
            turn.at_once(Halt(OTHER_CLUSTER.format(theirs=head.cluster, ours=self._expectation.membership.cluster)))

    def _close_or_leave(self, read: EtcdRead, turn: Turn) -> None:
        if is_left_open(read.head, self._expectation.membership.cluster, self._retiring_for):
            self._close(read, OUTLIVED, turn)  # the next read shows whether that succeeded
        else:
            self._on_cluster_recovered(self._retiring_for, turn)

    def _on_cluster_recovered(self, generation: int, turn: Turn) -> None:
        self._retiring_for, self._retired_for = 0, generation
        self._host.on_cluster_recovered(generation, turn)

    def _note_owner(self, read: EtcdRead, now: Instant) -> None:
        owner = (read.leader.node_id, read.leader.term) if read.leader else None
        if owner is None and self._evict is None and self._was_cut_off(now):
            self._timeout_boot_us = now.boot_us + SLOW_POLL_US  # the leader may have left the key to a successor
        if owner != self._owner or self._owner_boot_us is None:
            self._owner, self._owner_boot_us = owner, now.boot_us
        self._evict = None
        self._own_terms = {term for term in self._own_terms if read.head is None or term >= read.head.term}
        self._etcd_ahead_us = read.etcd_wall_us - now.wall_us if read.etcd_wall_us else None

    def _was_cut_off(self, now: Instant) -> bool:
        """Whether an owner that this agent does not hear has kept the key for longer than a dead one could."""
        if self._owner is None or self._owner_boot_us is None or self._owner[0] == self._raft.node_id:
            return False
        return now.boot_us - self._owner_boot_us >= self._raft.timing.etcd_lease_us + UNREACHABLE_US

    def _close(self, read: EtcdRead, why: str, turn: Turn) -> None:
        """Close a head that is out of date. A leader on it would start runs again that have already run."""
        ours = self._expectation.membership
        head = read.head or Head(cluster=ours.cluster)
        if not head.index:
            head = replace(head, cluster=ours.cluster, generation=ours.fence.generation)
        self._rolled_back_generation = head.generation
        closed = replace(head, sequence=head.sequence + 1, closed=why)
        self._report("etcd_closed", why_closed(closed), turn)
        self._send(CloseHead(request=next(self._requests), expected=read.version, head=closed), turn)

    # Taking the key

    def _compete(self, read: EtcdRead, turn: Turn, *, is_new: bool, replaces: bool) -> None:
        """Take the key if it is free and this agent's turn has come, or remove it from an owner that cannot lead.

        With `is_new`, no cluster exists yet. With `replaces`, this agent recovers the cluster from its own data.
        """
        now, head, owner = turn.now, read.head, read.leader
        if not replaces:
            cluster = head.cluster if head is not None and not is_new else ""
            self._host.on_leader_seen(cluster, owner.node_id if owner else "", owner.gates if owner else (), turn)
        if now.boot_us < self._timeout_boot_us or self._owner_boot_us is None:
            return

        # This agent's turn comes a delay after the last change of the owner. `waited_us` is negative until then.
        delay_us = 0 if is_new or replaces else self._wait_us(head, now)
        waited_us = now.boot_us - self._owner_boot_us - delay_us
        may_lead = (replaces or self._host.check_may_lead(now, is_current=False)) and not self._is_disk_stalled(
            now.boot_us
        )
        if not may_lead or not self._check_clock(turn):
            self._poll_boot_us = now.boot_us + SLOW_POLL_US
            return
        if owner is None:
            if waited_us >= 0:
                self._acquire(read, turn, is_new=is_new, replaces=replaces)
            return

        # An owner may reach etcd, and so keep the key, although it is cut off from most members.
        has_waited_long = waited_us >= UNREACHABLE_US
        if replaces or self._is_abandoned(owner) or (has_waited_long and self._reaches_more(owner, now)):
            self._evict_after((owner.node_id, owner.term), 0, turn)
        elif has_waited_long:
            self._poll_boot_us = now.boot_us + SLOW_POLL_US

    def _wait_us(self, head: Head | None, now: Instant) -> int:
        """Return how long this agent leaves the key to others. A replica waits only if a voter is online."""
        raft = self._raft
        if head is not None and head.snapshot is not None and head.snapshot.index > raft.log.last_index:
            return NON_VOTER_WAIT_US  # etcd's snapshot would replace its history of runs
        if raft.node_id in raft.voters:
            return 0
        is_next = self._expectation.membership.is_listed and raft.voters.isdisjoint(self._host.peers(now))
        return 0 if is_next else NON_VOTER_WAIT_US

    def _is_abandoned(self, owner: LeaderRecord) -> bool:
        """Whether the key is left from this process: its response was lost, or etcd was down when it stepped down."""
        return owner.node_id == self._raft.node_id and owner.term in self._own_terms

    def _reaches_more(self, owner: LeaderRecord, now: Instant) -> bool:
        peers = self._host.peers(now)
        return self._expectation.membership.is_listed and owner.node_id not in peers and len(peers) > owner.reachable

    def _record(self, term: int, now: Instant) -> LeaderRecord:
        return LeaderRecord(
            node_id=self._raft.node_id,
            name=self._settings.name,
            term=term,
            gates=self._host.gates(),
            reachable=len(self._host.peers(now)),
        )

    def _acquire(self, read: EtcdRead, turn: Turn, *, is_new: bool, replaces: bool) -> None:
        raft, ours = self._raft, self._expectation.membership
        old = read.head or Head(cluster="")
        head = old
        if is_new:
            head = Head(cluster=self._settings.cluster)
        elif replaces:
            index, crc = raft.commit_index, raft.log.crc_at(raft.commit_index) or 0
            head = Head(cluster=ours.cluster, generation=ours.fence.generation, index=index, crc=crc, closed=RECOVERING)
        else:
            self._commit(read.rows if ours.is_listed else (), turn)
        head = replace(head, term=max(old.term, raft.term) + 1, leader=raft.node_id, sequence=old.sequence + 1)
        self._own_terms.add(head.term)
        request = AcquireLeaderKey(
            request=next(self._requests),
            expected=read.version,
            head=head,
            leader=self._record(head.term, turn.now),
            lease_seconds=-(-raft.timing.etcd_lease_us // SECOND_US),
            clear=replaces,
        )
        self._send(request, turn)

    def _on_key_acquired(self, request: AcquireLeaderKey, response: EtcdWritten, turn: Turn) -> None:
        raft = self._raft
        if raft.term >= request.head.term or self._retiring_for:
            turn.at_once(RevokeLease(lease=response.lease))  # the response was delayed, and a later leader exists
            return
        self._problems.pop("etcd_write", None)
        self._evict = None
        raft.enter_term(request.head.term, turn, raft.node_id)
        self.writer = EtcdWriter(raft, self._requests, request, response, self._sent_boot_us)
        self._poll_boot_us = turn.now.boot_us
        self.on_timer(turn)

    # Loading the log

    def _lacks_entries(self, writer: EtcdWriter) -> bool:
        return self._raft.role == "candidate" and self._raft.commit_index < writer.head.index

    def _load(self, writer: EtcdWriter, read: EtcdRead, turn: Turn) -> None:
        if not self._lacks_entries(writer):
            return
        snapshot = writer.head.snapshot
        if snapshot is not None and snapshot.index > self._raft.commit_index:
            self._send(DownloadSnapshot(request=next(self._requests), snapshot=snapshot), turn)
        elif read.rows:
            self._commit(read.rows, turn)
            self._poll_boot_us = turn.now.boot_us

    def _commit(self, rows: Sequence[LogRow], turn: Turn) -> None:
        """Add entries from etcd to the log, in place of any uncommitted ones that differ. Raises NewerProtocol."""
        raft = self._raft
        for row in rows:
            if row.index != raft.commit_index + 1:
                continue  # it arrived from a leader during the read
            if raft.log.crc_at(row.index) != row.crc:
                if row.index <= raft.log.last_index:
                    raft.truncate(row.index)
                if not raft.take(row, turn):
                    return  # the next read finds that the logs differ
            raft.commit_index = row.index

    def on_snapshot_downloaded(self, snapshot: SnapshotArrived, turn: Turn) -> bool:
        """Handle the response to DownloadSnapshot. Returns whether the snapshot must be installed."""
        request, raft = self._request, self._raft
        if not isinstance(request, DownloadSnapshot) or request.snapshot.index != snapshot.index:
            return False
        self._request, self._poll_boot_us = None, turn.now.boot_us
        if raft.log.crc_at(snapshot.index) == snapshot.crc:
            raft.commit_index = max(raft.commit_index, snapshot.index)  # keep the database, which has more history
        return snapshot.index > raft.commit_index

    # Leading

    def _is_ready(self, now_boot_us: int) -> bool:
        """Whether this candidate has applied all that etcd has, and its lease is still valid."""
        raft, writer = self._raft, self.writer
        if writer is None or raft.role != "candidate" or self._lacks_entries(writer):
            return False
        if raft.durable_index < raft.log.base_index:
            return False  # a snapshot is being installed, and reads and snapshots for followers need the database
        return not raft.has_committed() and now_boot_us < writer.lease_until_us

    def _lead_if_ready(self, turn: Turn) -> None:
        raft, writer = self._raft, self.writer
        if writer is None or self.clocks is not None or not self._is_ready(turn.now.boot_us):
            return
        if not writer.head.closed:  # a recovery keeps its whole log
            if not self._host.check_may_lead(turn.now, is_current=True):
                self.step_down("", turn)
                return
            if raft.log.last_index > raft.commit_index:
                raft.truncate(raft.commit_index + 1)
        # A follower's heartbeat has its mark in `cluster_us`.
        beats = self._voter_beats(turn.now)
        marks = {id_: beat.cluster_us for id_, beat in beats.items()} | {raft.node_id: self._host.mark_cluster_us()}
        self.clocks = Clocks(marks, self._walls(turn.now) or {raft.node_id: turn.now.wall_us})

    def _voter_beats(self, now: Instant) -> dict[str, Heartbeat]:
        return {id_: beat for id_, beat in self._host.peers(now).items() if id_ in self._raft.voters}

    def _walls(self, now: Instant) -> dict[str, int]:
        """Return the wall clocks of this agent and the online voters that can be trusted, by node id."""
        raft = self._raft
        walls_us = {id_: beat.wall_us for id_, beat in self._voter_beats(now).items()} | {raft.node_id: now.wall_us}
        voters = len(raft.voters | {raft.node_id}) if self._expectation.membership.is_listed else 0
        return trusted_walls(walls_us, voters, 0 if self._etcd_ahead_us is None else now.wall_us + self._etcd_ahead_us)

    def _check_clock(self, turn: Turn) -> bool:
        """Whether this agent would continue the cluster's time correctly. If not, the problem is reported."""
        if (self._expectation.membership.is_listed and self._host.has_cluster_time()) or self._walls(turn.now):
            self._problems.pop("etcd_clock", None)
            return True
        ahead_us = self._etcd_ahead_us or 0
        skew = f"{abs(ahead_us) // SECOND_US} s {'behind' if ahead_us > 0 else 'ahead of'}"
        text = (
            f"this machine's clock is {skew} etcd's, so this agent does not lead: check NTP here and on etcd's machines"
        )
        self._report("etcd_clock", text, turn)
        return False

    def step_down(self, why: str, turn: Turn, *, may_retry: bool = False) -> None:
        """Give up the key, if this agent owns it. `why` is logged unless it is "".

        With `may_retry` this agent competes again immediately. Otherwise it lets the others go first.
        """
        raft, writer = self._raft, self.writer
        if writer is None:
            return
        if why:
            turn.at_once(Alarm("stepped_down", f"no longer leader of term {writer.head.term}: {why}"))
        writer.release(turn)
        self.writer = self.clocks = self._request = None
        raft.become("follower")
        if raft.leader == raft.node_id:
            raft.leader = ""
        self._restart_timer(turn.now)
        if may_retry:
            self._timeout_boot_us = self._poll_boot_us = turn.now.boot_us
