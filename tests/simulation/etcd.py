"""A simulated etcd: the keys of one prefix, leases, the quota, outages and backups. etcd_client.py sends the requests.

All members of etcd are one linearizable store here. The limits are those of etcd 3.4 with its default configuration:
https://etcd.io/docs/v3.4/dev-guide/limit/, https://etcd.io/docs/v3.4/op-guide/maintenance/#space-quota, and
`etcd --help` (--max-txn-ops). The store checks the invariants of its own keys after each transaction.
"""

from __future__ import annotations

import copy
import random
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

import msgspec
from msgspec import Struct

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Execution
from meshcron.formats.entries import CHAIN_START, chain
from meshcron.formats.etcd_values import RECOVERING, Head, LeaderRecord
from meshcron.formats.rows import Loaded, LogRow

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.host import Host

REQUEST_BYTES_MAX = 3 * 512 * 1024
OPERATIONS_MAX = 128
QUOTA_BYTES = 2 * 1024**3

LEASE_MIN_US = 2 * SECOND_US
"""etcd extends a shorter lease to this duration."""

EXPIRY_CHECK_US = SECOND_US // 2
"""etcd looks for expired leases at this interval, so a lease always ends a little late."""

NO_SPACE = "etcdserver: mvcc: database space exceeded"


class RejectedError(Exception):
    """etcd refuses a request, and would refuse it again."""


class SnapshotChunk(Struct, frozen=True):
    """One chunk of a snapshot. All chunks of a snapshot refer to the same content."""

    catalog: Loaded
    executions: dict[str, Execution]
    omitted: dict[str, Execution]
    """The older records that the snapshot leaves out. Only the invariants read them."""
    size_bytes: int


Value = Head | LeaderRecord | tuple[LogRow, ...] | SnapshotChunk


class Keys(Struct):
    """What etcd stores, and what a backup of etcd contains."""

    values: dict[str, Value] = {}
    leases: dict[int, int] = {}
    """The duration of each lease, by id."""
    leader_lease: int = 0
    """The lease to which the key `leader` is attached."""
    version: bytes = b""
    """The stored bytes of the key `head`; b"" = there is no such key."""
    heads: set[Head] = set()
    """Every head that led to this state. Only the invariants read them."""


class Conditions(Struct):
    """The faults that apply to requests and leases. Probabilities are in 0..1, and times in microseconds."""

    lost_request: float = 0.0
    lost_response: float = 0.0
    late_request: float = 0.0
    """The chance that a request takes up to `late_us`. The client repeats it meanwhile, so it arrives twice."""
    late_us: int = 30 * SECOND_US
    delay_us: tuple[int, int] = (500, 4_000)
    """The duration of each direction, including etcd's own commit."""
    lease_overrun_us: int = 0
    """How long an expired lease may survive, as it does while etcd is overloaded."""


def log_key(last_index: int) -> str:
    """The key of the entries that end at an index."""
    return f"log/{last_index:016x}"


def chunk_key(name: str, number: int) -> str:
    """The key of a chunk of a snapshot."""
    return f"snapshot/{name}/{number:06}"


def _size_bytes(value: Value) -> int:
    if isinstance(value, tuple):
        return sum(len(row.body) for row in value)
    return value.size_bytes if isinstance(value, SnapshotChunk) else len(msgspec.json.encode(value))


class Etcd:
    """The etcd of one simulated cluster."""

    def __init__(self, world: Cluster, rng: random.Random) -> None:
        self._world = world
        self.random = rng
        self.keys = Keys()
        self.conditions = Conditions()
        self.is_up = True
        self.cut_off: set[Host] = set()
        """The machines that cannot reach etcd."""
        self.clock_shift_us = 0
        self.quota_bytes = QUOTA_BYTES
        self.used_bytes = 0
        """The size of all revisions. Deleting a key frees nothing."""
        self.is_full = False
        """Whether the NOSPACE alarm is raised. It stays until an operator calls `free_quota`."""
        self.hold: Callable[[Host, object], bool] | None = None
        """A test's hook that holds an agent's requests back. They stay in `hung` until `release`."""
        self.hung: list[Callable[[], None]] = []
        self._last_lease = self._last_version = 0
        self._expiries_us: dict[int, int] = {}
        self._stored: set[tuple[str, int, int, int]] = set()
        """The cluster, index, term and CRC of every entry that a head has ever included."""

    # Reading

    @property
    def head(self) -> Head | None:
        head = self.keys.values.get("head")
        return head if isinstance(head, Head) else None

    @property
    def leader(self) -> LeaderRecord | None:
        leader = self.keys.values.get("leader")
        return leader if isinstance(leader, LeaderRecord) else None

    def batches_after(self, index: int) -> list[tuple[LogRow, ...]]:
        """The values of the log keys that end after an index, in order."""
        first = log_key(index + 1)
        found = sorted(item for item in self.keys.values.items() if first <= item[0] < "log0")
        return [value for _, value in found if isinstance(value, tuple)]

    def has_stored(self, cluster: str, index: int, term: int, crc: int) -> bool:
        """Whether this entry was committed in etcd at some time."""
        return (cluster, index, term, crc) in self._stored

    # Writing

    def new_version(self) -> bytes:
        """The stored bytes for a head. Encryption uses a random nonce, so even equal heads have different bytes."""
        self._last_version += 1
        return b"%d" % self._last_version

    def commit(
        self, puts: Mapping[str, Value], deletes: Sequence[tuple[str, str]] = (), lease: int = 0, version: bytes = b""
    ) -> None:
        """Apply a transaction whose comparisons have succeeded. `deletes` are ranges of keys, which are deleted first.
        `lease` is for the key `leader`, and `version` for the key `head`. Raises RejectedError."""
        size_bytes = sum(map(_size_bytes, puts.values()))
        assert size_bytes <= REQUEST_BYTES_MAX, f"etcd refuses a request of {size_bytes} bytes"
        assert len(puts) + len(deletes) <= OPERATIONS_MAX, "etcd refuses a transaction with so many operations"
        twice = [key for key in puts for first, end in deletes if first <= key < end]
        assert not twice, f"etcd refuses a transaction that puts and deletes {twice}"
        self.require_space()
        self.used_bytes += size_bytes
        self.is_full = self.used_bytes > self.quota_bytes
        if self.is_full and self.random.random() < 0.5:
            raise RejectedError(NO_SPACE)
        before, values = self.head, self.keys.values
        for first, end in deletes:
            for key in [key for key in values if first <= key < end]:
                del values[key]
        values.update(puts)
        if "leader" in puts:
            assert lease in self.keys.leases, "the key `leader` is put without a lease"
            self.keys.leader_lease = lease
        if "head" in puts:
            self.keys.version = version or self.new_version()
            self._check_head(before, puts)
        if deletes:
            self.check_complete()
        self.require_space()  # the write that exceeds the quota may take effect although it is reported as failed

    def require_space(self) -> None:
        """Raise RejectedError while the quota is exceeded. etcd checks this before it compares anything."""
        if self.is_full:
            self._world.happened["etcd over its quota"] += 1
            raise RejectedError(NO_SPACE)

    # Leases

    def grant(self, duration_us: int) -> int:
        """Create a lease, and return its id. Raises RejectedError."""
        self.require_space()
        self._last_lease += 1
        self.keys.leases[self._last_lease] = max(duration_us, LEASE_MIN_US)
        self.renew(self._last_lease)
        return self._last_lease

    def renew(self, lease: int) -> bool:
        """Give a lease its full duration again. Returns False if it no longer exists."""
        if lease not in self.keys.leases:
            return False
        lasts_us = self.keys.leases[lease] + self.random.randrange(EXPIRY_CHECK_US + self.conditions.lease_overrun_us)
        expiry_us = self._expiries_us[lease] = self._world.now_us + lasts_us

        def expire() -> None:
            if self.is_up and self._expiries_us.get(lease) == expiry_us:
                self.revoke(lease)

        self._world.later(lasts_us, expire)
        return True

    def revoke(self, lease: int) -> None:
        """End a lease, and delete the key that is attached to it."""
        self.keys.leases.pop(lease, None)
        self._expiries_us.pop(lease, None)
        if lease == self.keys.leader_lease:
            self.keys.values.pop("leader", None)
            self.keys.leader_lease = 0

    # Faults and their repair

    def stop(self) -> None:
        """etcd loses its majority: it responds to nothing, and no lease expires."""
        self.is_up = False

    def start(self) -> None:
        """etcd elects a leader, which gives every lease its full duration again."""
        self.is_up = True
        for lease in self.keys.leases:
            self.renew(lease)

    def fill_quota(self) -> None:
        """Make the next write exceed the quota."""
        self.quota_bytes = self.used_bytes

    def free_quota(self) -> None:
        """An operator compacts and defragments etcd, and disarms the alarm."""
        self.quota_bytes, self.is_full = QUOTA_BYTES, False
        self.used_bytes = sum(map(_size_bytes, self.keys.values.values()))

    def backup(self) -> Keys:
        return _copy(self.keys)

    def restore(self, backup: Keys) -> None:
        """Put a backup in place. Its key `leader` and its leases return too."""
        self.keys = _copy(backup)
        self._expiries_us.clear()
        self.start()

    def release(self) -> None:
        """Deliver the requests that were held back, even if their sender has died since."""
        hung, self.hung = self.hung, []
        for arrive in hung:
            arrive()

    def heal(self) -> None:
        self.conditions = Conditions()
        self.cut_off.clear()
        self.free_quota()
        if not self.is_up:
            self.start()

    # Invariants

    def _check_head(self, before: Head | None, puts: Mapping[str, Value]) -> None:
        """20: no head occurs twice, and each continues the previous head, unless a recovery starts a generation."""
        head = self.head
        assert head is not None
        assert head not in self.keys.heads, f"20: a head occurs twice: {head}"
        self.keys.heads.add(head)
        rows = [row for value in puts.values() if isinstance(value, tuple) for row in value]
        self._stored.update((head.cluster, row.index, row.term, row.crc) for row in rows)
        if head.snapshot is not None and (before is None or head.snapshot != before.snapshot):
            self._world.happened["snapshot in etcd"] += 1
            self.check_complete()
        if before is None or (head.closed == RECOVERING and "leader" in puts and not rows and head.snapshot is None):
            return  # the first head, or that of a recovery
        assert head.closed or before.closed in ("", RECOVERING), "20: a closed head is opened without a recovery"
        assert head.term >= before.term, f"20: the term of the head falls from {before.term} to {head.term}"
        same = (head.cluster, head.generation) == (before.cluster, before.generation)
        assert same or not head.index, f"20: {head} follows {before}"
        end = _end_of(rows, before.index, before.crc if before.index else CHAIN_START) if rows else None
        assert (head.index, head.crc) == (end or (before.index, before.crc)), f"21: {head} does not follow {before}"
        assert before.closed or all(row.term == head.term for row in rows), "1: an entry of another term is written"
        if before.closed and not head.closed:
            self.check_complete()

    def check_complete(self) -> None:
        """21: the current snapshot and the log keys contain every entry that the head includes."""
        head = self.head
        if head is None or (head.closed and head.snapshot is None):
            return  # a recovery has not stored its snapshot yet
        index, crc = 0, CHAIN_START
        if head.snapshot is not None:
            for number in range(head.snapshot.chunks):
                chunk = self.keys.values.get(chunk_key(head.snapshot.name, number))
                assert isinstance(chunk, SnapshotChunk), f"21: chunk {number} of the current snapshot is missing"
                index, term, crc = map(int, chunk.catalog.meta["applied"].split())
                self._stored.add((head.cluster, index, term, crc))
        rows = [row for batch in self.batches_after(index) for row in batch if row.index > index]
        index, crc = _end_of(rows, index, crc)
        assert index == head.index, f"21: etcd has the entries up to {index}, and its head says {head.index}"
        assert not index or crc == head.crc, "21: the head has another CRC than the last entry"


def _end_of(rows: Sequence[LogRow], index: int, crc: int) -> tuple[int, int]:
    """The index and CRC after `rows`, which must continue a log that ends with the given index and CRC."""
    for row in rows:
        assert row.index == index + 1, f"21: in etcd, entry {row.index} follows entry {index}"
        assert row.crc == chain(crc, row.index, row.term, row.body), f"21: entry {row.index} in etcd is of another log"
        index, crc = row.index, row.crc
    return index, crc


def _copy(keys: Keys) -> Keys:
    return Keys(*map(copy.copy, msgspec.structs.astuple(keys)))
