"""The work of the agent that owns the leader key in etcd: it renews the lease, commits entries and stores snapshots.

Each write names the lease and the previous head, and etcd applies it only if both are current. That alone keeps the log
safe. The lease only decides when another agent may take over, and how long this one may serve reads.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from meshcron.core.effects import AcquireLeaderKey, Alarm, RenewLease, RevokeLease, UploadSnapshot, WriteEtcd
from meshcron.core.events import EtcdFailed, EtcdResponse, EtcdWritten, LeaseRenewed, SnapshotUploaded
from meshcron.core.ledger.etcd.checks import WORKER_AHEAD
from meshcron.core.ledger.raft_state import RaftState
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.formats.etcd_values import LeaderRecord, StoredSnapshot
from meshcron.formats.ledger_messages import Fence
from meshcron.formats.messages import Heartbeat

BATCH_BYTES = 512 * 1024
"""The maximum size of the entries in one write. etcd accepts requests of 1.5 MiB by default."""

SNAPSHOT_AFTER_BYTES = 8 * 1024 * 1024
"""A snapshot replaces the log in etcd once the log is larger than both this and the previous snapshot."""

SNAPSHOT_RETRY_US = 30 * SECOND_US
"""The wait after a failed snapshot upload. The log in etcd grows meanwhile."""

RENEWALS_PER_LEASE = 4

TRUSTED_PERCENT = 95
"""The part of the lease that its owner relies on. The rest allows for clocks that run at different rates."""


class EtcdWriter:
    """One term as the owner of the leader key. At most one write, one renewal and one upload are in progress."""

    def __init__(
        self, raft: RaftState, requests: Iterator[int], acquired: AcquireLeaderKey, response: EtcdWritten, sent_us: int
    ) -> None:
        """`requests` yields request numbers. `sent_us` is the monotonic time at which `acquired` was requested."""
        self._raft = raft
        self._requests = requests
        self._lease = response.lease
        self._lease_us = acquired.lease_seconds * SECOND_US
        self._renewed_boot_us = sent_us
        """When the last successful renewal was requested. etcd counts the lease from a later moment."""
        self._renewal: tuple[int, int] | None = None
        """The (request number, send time) of the renewal in progress."""
        self.head = acquired.head
        """The head as this agent last wrote it."""
        self._version = response.version
        self._write: WriteEtcd | None = None
        self._stored_record = self.record = acquired.leader
        """The value that the leader key should have. A change is stored with the next write."""
        self.needs_snapshot = acquired.clear
        """True if a snapshot must be stored whatever the size of the log."""
        self._upload = 0
        """The request number of the upload in progress, or 0."""
        self._upload_boot_us = 0
        """No upload starts before this time."""
        self._replaced_bytes = 0
        """The size of the log that the snapshot being stored replaces."""
        self._uploaded: StoredSnapshot | None = None
        """A snapshot that etcd has, but that the head does not name yet."""
        self._worker_ahead_boot_us: int | None = None
        """When a worker first reported a later term than this one."""
        self.problem = ""

    @property
    def is_writing(self) -> bool:
        return self._write is not None

    # The lease

    @property
    def lease_until_us(self) -> int:
        """The monotonic time until which the lease has certainly not expired."""
        return self._renewed_boot_us + self._lease_us * TRUSTED_PERCENT // 100

    def next_renewal(self) -> int | None:
        """Return when to call `renew`, or None while a renewal is in progress."""
        return None if self._renewal else self._renewed_boot_us + self._lease_us // RENEWALS_PER_LEASE

    def renew(self, record: LeaderRecord, turn: Turn) -> None:
        """Renew the lease. `record` is the current value for the leader key."""
        self.record = record
        self._renewal = next(self._requests), turn.now.boot_us
        turn.at_once(RenewLease(request=self._renewal[0], lease=self._lease))

    def release(self, turn: Turn) -> None:
        """Give up the key, so that the next leader need not wait for the lease to expire."""
        turn.at_once(RevokeLease(lease=self._lease))

    def on_worker_heartbeat(self, beat: Heartbeat, turn: Turn) -> None:
        """Warn if a worker has accepted a later term, although the lease was renewed since it first reported that term.

        Then no later leader exists, so etcd must have been restored. A worker is not trusted to stop the cluster.
        """
        if self.problem or beat.fence <= Fence(self.head.generation, self.head.term):
            return
        if self._worker_ahead_boot_us is None:
            self._worker_ahead_boot_us = turn.now.boot_us
        elif self._renewed_boot_us > self._worker_ahead_boot_us:
            self.problem = WORKER_AHEAD.format(name=beat.profile.name)
            turn.at_once(Alarm("etcd_behind", self.problem))

    # Writes

    def flush(self, turn: Turn) -> None:
        """Start the next write, unless one is in progress. Entries proposed meanwhile share the write after it."""
        self._upload_if_due(turn)
        head, log = self.head, self._raft.log
        if self._write is not None or (head.closed and head.snapshot is None and self._uploaded is None):
            return  # in a recovery, the snapshot comes before all entries
        record = self.record if self.record != self._stored_record else None
        if log.last_index == head.index and self._uploaded is None and record is None:
            return
        rows = log.after(head.index, BATCH_BYTES)
        head = replace(head, sequence=head.sequence + 1, log_bytes=head.log_bytes + sum(len(row.body) for row in rows))
        if rows:
            head = replace(head, index=rows[-1].index, crc=rows[-1].crc)
        if self._uploaded is not None:
            head = replace(head, snapshot=self._uploaded, log_bytes=head.log_bytes - self._replaced_bytes)
        if head.index == log.last_index:
            head = replace(head, closed="")  # a recovery ends only with the entry that records it
        self._write = WriteEtcd(
            request=next(self._requests),
            lease=self._lease,
            expected=self._version,
            head=head,
            rows=rows,
            leader=record,
            compact=self._uploaded is not None,
        )
        turn.at_once(self._write)

    def _upload_if_due(self, turn: Turn) -> None:
        head = self.head
        limit = max(SNAPSHOT_AFTER_BYTES, head.snapshot.size_bytes if head.snapshot else 0)
        if not self.needs_snapshot and head.log_bytes <= limit:
            return
        if self._upload or self._uploaded is not None or turn.now.boot_us < self._upload_boot_us:
            return
        self.needs_snapshot = False
        self._upload, self._replaced_bytes = next(self._requests), head.log_bytes
        name = f"{head.generation:x}-{head.term:x}-{self._upload:x}"
        turn.after_writes(UploadSnapshot(request=self._upload, lease=self._lease, name=name))

    def on_etcd_response(self, response: EtcdResponse, turn: Turn) -> EtcdFailed | None:
        """Handle a response, unless it belongs to another request. Returns the failure if it ends the term."""
        write, renewal = self._write, self._renewal
        if response.request not in (write and write.request, renewal and renewal[0], self._upload):
            return None
        match response:
            case EtcdWritten() if write is not None:
                self._on_etcd_written(write, response.version)
            case LeaseRenewed() if renewal is not None:
                self._renewal, self._renewed_boot_us = None, renewal[1]
            case SnapshotUploaded():
                self._upload, self._uploaded = 0, response.snapshot
            case EtcdFailed():
                if response.request != self._upload or response.kind == "conflict" or self.head.closed:
                    return response
                self._upload, self._upload_boot_us = 0, turn.now.boot_us + SNAPSHOT_RETRY_US
                self.needs_snapshot = True
                turn.at_once(Alarm("etcd_snapshot", f"cannot store a snapshot in etcd: {response.why}"))
            case _:
                raise AssertionError(f"{type(response).__name__} is not a response to request {response.request}")
        return None

    def _on_etcd_written(self, write: WriteEtcd, version: bytes) -> None:
        self._write, self.head, self._version = None, write.head, version
        self._stored_record = write.leader or self._stored_record
        if write.compact:
            self._uploaded = None
        if not self.head.closed:
            self._raft.commit_index = self.head.index
