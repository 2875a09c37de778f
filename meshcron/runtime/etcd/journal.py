"""Reads and writes one cluster's head, leader key, log and snapshot chunks in etcd.

Every write is one transaction whose conditions fence it: the head is unchanged, the writer still owns the key `leader`,
or both. So a request that arrives late or twice changes nothing. The core decides what to write (core/effects.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager

import msgspec
from msgspec import Struct

from meshcron.formats.entries import chain
from meshcron.formats.etcd_values import Head, LeaderRecord, StoredSnapshot
from meshcron.formats.rows import LogRow
from meshcron.runtime.etcd.connection import ResponseTooLarge
from meshcron.runtime.etcd.encryption import FORMAT, Cipher, foreign
from meshcron.runtime.etcd.errors import Damaged, ForeignPrefix, Missing, Superseded, Unavailable, Undecodable
from meshcron.runtime.etcd.gateway import CALL_SECONDS, Empty, Gateway, LeaseNotFound
from meshcron.runtime.etcd.keys import (
    HEAD,
    LEADER,
    LOG,
    SNAPSHOTS,
    Keys,
    KeyValue,
    Outcome,
    Part,
    chunk_name,
    end_of,
    log_name,
)
from meshcron.runtime.etcd.settings import EtcdSettings
from meshcron.store.snapshot import Chunk
from meshcron.vault import Vault

PAGE_BYTES = 512 * 1024
"""The approximate size of the entries that `read_page` returns. The core applies them within one event."""

PAGE_ENTRIES_MAX = 1024


class View(Struct, frozen=True):
    """The keys `leader` and `head` at one instant; None if a key does not exist."""

    leader: LeaderRecord | None = None
    head: Head | None = None
    version: bytes = b""
    """The head as it is stored, which the next write expects."""
    lease: int = 0
    """The lease of the key `leader`."""


class _Lease(Struct, rename="upper"):
    id: int
    ttl: int = 0


class Journal:
    """One cluster's keys in etcd. Its methods block and raise EtcdError, and only one thread at a time may call them.

    A write raises Superseded if its conditions do not hold. After any other error it may still take effect.
    """

    def __init__(self, gateway: Gateway, vault: Vault, seconds: float = CALL_SECONDS) -> None:
        """`seconds` is how long each request is repeated."""
        self.gateway = gateway
        self.prefix = gateway.settings.url.prefix
        self._vault = vault
        self._seconds = seconds
        self._keys = Keys(self.prefix)
        self._cipher: Cipher | None = None
        """The data keys that etcd had at the last response; None = none."""

    # Reading

    def read(self) -> View:
        """Read the keys `leader` and `head` together."""
        leader, head = self._get(self._keys.get(LEADER), self._keys.get(HEAD))
        if not head:
            self._require_empty()
            return View()
        return View(
            leader=self._open(leader[0], msgspec.json.decode, LeaderRecord) if leader else None,
            head=self._open(head[0], msgspec.json.decode, Head),
            version=head[0].value,
            lease=leader[0].lease if leader else 0,
        )

    def read_page(self, head: Head, after: int) -> list[LogRow]:
        """Read the next page of entries after an index, up to the last entry of `head`.

        The result is empty if there are none, or if a snapshot has replaced them.
        """
        base = head.snapshot.index if head.snapshot else 0
        if not base <= after < head.index:
            return []
        average_bytes = head.log_bytes // (head.index - base) + 1
        try:
            batches = self._batches(after, min(PAGE_BYTES // average_bytes, PAGE_ENTRIES_MAX), head)
        except ResponseTooLarge:  # these entries are far larger than the average
            batches = self._batches(after, 0, head)
        rows: list[LogRow] = []
        for batch in batches:
            found = [row for row in self._open(batch, msgspec.msgpack.decode, list[LogRow]) if row.index > after]
            if found[0].index != after + len(rows) + 1:
                break
            forked = rows and found[0].crc != chain(rows[-1].crc, found[0].index, found[0].term, found[0].body)
            if forked or (found[-1].index == head.index and found[-1].crc != head.crc):
                return self._unless_replaced(head, Damaged(self.prefix, self._keys.name_of(batch)))
            rows += found
        return rows or self._unless_replaced(head, Missing(self.prefix, log_name(after + 1)))

    def read_log(self, head: Head, after: int) -> list[LogRow]:
        """Read all entries after an index, up to the last entry of `head`.

        Raises Superseded if a snapshot has replaced any of them.
        """
        rows: list[LogRow] = []
        while after + len(rows) < head.index:
            if not (page := self.read_page(head, after + len(rows))):
                raise Superseded
            rows += page
        return rows

    def read_snapshot(self, snapshot: StoredSnapshot) -> Iterator[Chunk]:
        """Read a snapshot one chunk at a time. Raises Superseded if a newer snapshot has replaced it."""
        for number in range(snapshot.chunks):
            name = chunk_name(snapshot.name, number)
            [found] = self._get(self._keys.get(name))
            if not found:
                head = self.read().head
                raise Missing(self.prefix, name) if head and head.snapshot == snapshot else Superseded()
            yield self._open(found[0], msgspec.msgpack.decode, Chunk)

    def _batches(self, after: int, entries: int, head: Head) -> list[KeyValue]:
        """Read the batches that end within `entries` entries after an index, and the next one."""
        middle, end = log_name(min(after + 1 + entries, head.index)), log_name(head.index + 1)
        within, following = self._get(self._keys.get(log_name(after + 1), middle), self._keys.get(middle, end, limit=1))
        return within + following

    def _unless_replaced(self, head: Head, damage: Damaged) -> list[LogRow]:
        """Raise `damage`, unless a snapshot or a recovery has replaced the log of `head` since it was read."""
        now = self.read().head
        if now and (now.cluster, now.generation, now.snapshot) == (head.cluster, head.generation, head.snapshot):
            raise damage
        return []

    def _require_empty(self) -> None:
        """Raise an error if the prefix has keys although it has no head."""
        head, any_key = self._get(self._keys.get(HEAD), self._keys.get_any())
        if any_key and not head:
            raise Missing(self.prefix, HEAD) if self._cipher else foreign(self.prefix)

    def _get(self, *operations: Part) -> list[list[KeyValue]]:
        """Read keys, together with the data keys that decrypt them."""
        stored, *found = self._transaction([], [self._keys.get(FORMAT), *operations]).ranges()
        self._use(stored)
        return found

    def _use(self, stored: list[KeyValue]) -> None:
        if not stored:
            self._cipher = None
        elif self._cipher is None or self._cipher.stored != stored[0].value:
            self._cipher = Cipher(self._vault, self.prefix, stored[0].value)

    def _open[Value](self, found: KeyValue, decode: Callable[..., Value], kind: type[Value]) -> Value:
        if self._cipher is None:
            raise foreign(self.prefix)
        name = self._keys.name_of(found)
        try:
            return decode(self._cipher.decrypt(name, found.value), type=kind)
        except msgspec.MsgspecError:
            raise Undecodable(self.prefix, name) from None

    # Writing. `expected` is the version of the head that the caller has seen, and the result is the new version.

    def acquire(
        self, expected: bytes, head: Head, leader: LeaderRecord, lease_seconds: int, *, clear: bool = False
    ) -> tuple[bytes, int]:
        """Take the key `leader` if it is free, and put the head. Returns its version and the new lease.

        `clear` also deletes the log and all snapshots.
        """
        lease = self.gateway.call("lease/grant", {"TTL": lease_seconds}, _Lease, self._seconds)
        self.gateway.note_lease(lease_seconds, lease.ttl)
        values = {HEAD: msgspec.json.encode(head), LEADER: msgspec.json.encode(leader)}
        deletions = [self._keys.delete(name, end_of(name)) for name in (LOG, SNAPSHOTS) if clear]
        conditions = [self._keys.has_value(LEADER, b""), self._keys.has_value(HEAD, expected)]
        return self._write(conditions, values, deletions, lease.id, may_create=not expected), lease.id

    def append(
        self,
        lease: int,
        expected: bytes,
        head: Head,
        rows: Sequence[LogRow] = (),
        leader: LeaderRecord | None = None,
        *,
        compact: bool = False,
    ) -> bytes:
        """As the owner of the key `leader`, put the head, the entries that end with it, and optionally that key.

        `compact` also deletes the entries that the head's snapshot includes, and all other snapshots.
        """
        values = {HEAD: msgspec.json.encode(head)}
        if rows:
            assert rows[-1].index == head.index
            values[log_name(head.index)] = msgspec.msgpack.encode(rows)
        if leader:
            values[LEADER] = msgspec.json.encode(leader)
        conditions = [self._keys.has_lease(LEADER, lease), self._keys.has_value(HEAD, expected)]
        deletions = []
        if compact:
            assert head.snapshot
            current = f"{SNAPSHOTS}{head.snapshot.name}/"
            assert not rows or head.snapshot.index < head.index, "etcd cannot put and delete a key in one transaction"
            conditions.append(self._keys.exists(chunk_name(head.snapshot.name, 0)))
            deletions = [
                self._keys.delete(LOG, log_name(head.snapshot.index + 1)),
                self._keys.delete(SNAPSHOTS, current),
                self._keys.delete(end_of(current), end_of(SNAPSHOTS)),
            ]
        return self._write(conditions, values, deletions, lease)

    def close_head(self, expected: bytes, head: Head, *, unless_led: bool = False) -> bytes:
        """Put a closed head, without a lease. With `unless_led`, the key `leader` must be free."""
        assert head.closed
        conditions = [self._keys.has_value(HEAD, expected)]
        if unless_led:
            conditions.append(self._keys.has_value(LEADER, b""))
        return self._write(conditions, {HEAD: msgspec.json.encode(head)}, may_create=not expected)

    def write_chunk(self, lease: int, snapshot: str, chunk: Chunk) -> None:
        """As the owner of the key `leader`, put a chunk of the snapshot with this name."""
        values = {chunk_name(snapshot, chunk.number): msgspec.msgpack.encode(chunk)}
        self._write([self._keys.has_lease(LEADER, lease)], values)

    def _write(
        self,
        conditions: Sequence[Part],
        values: dict[str, bytes],
        deletions: Sequence[Part] = (),
        lease: int = 0,
        *,
        may_create: bool = False,
    ) -> bytes:
        """Encrypt and put `values`, by name, if the conditions hold. Returns the stored head, if it is among them.

        A further condition is that etcd has the data key in use. If the data keys have changed, the write is encrypted
        again. With `may_create`, an empty prefix gets its first data key.
        """
        if self._cipher is None:
            self._get()
        while True:
            before = self._cipher
            if before is None and not may_create:
                raise Superseded
            cipher = before or Cipher.new(self._vault, self.prefix)
            stored = {name: cipher.encrypt(name, value) for name, value in values.items()}
            puts = [self._keys.put(name, value, lease if name == LEADER else 0) for name, value in stored.items()]
            if before is None:
                puts.append(self._keys.put(FORMAT, cipher.stored))
            same_keys = self._keys.has_value(FORMAT, cipher.stored) if before else self._keys.are_all_absent()
            otherwise = [self._keys.get(FORMAT), self._keys.get(HEAD)]
            outcome = self._transaction([*conditions, same_keys], [*deletions, *puts], otherwise)
            if outcome.succeeded:
                self._cipher = cipher
                return stored.get(HEAD, b"")
            data_keys, head = outcome.ranges()
            if HEAD in stored and head and head[0].value == stored[HEAD]:
                return stored[HEAD]  # an earlier attempt has succeeded, and its response was lost
            self._use(data_keys)
            if self._cipher is before:
                raise Superseded

    def _transaction(self, conditions: Sequence[Part], then: Sequence[Part], otherwise: Sequence[Part] = ()) -> Outcome:
        request = {"compare": conditions, "success": then, "failure": otherwise}
        try:
            outcome = self.gateway.call("kv/txn", request, Outcome, self._seconds)
        except LeaseNotFound:
            raise Superseded from None
        if len(outcome.ranges()) != sum(
            "request_range" in operation for operation in (then if outcome.succeeded else otherwise)
        ):
            raise Unavailable(f"{self.gateway.settings.url} sent an incomplete response; check that ledger names etcd")
        return outcome

    def check_writable(self) -> None:
        """Raise the error that a write would get for a missing permission or a full quota. Nothing is written."""
        never = [self._keys.exists(HEAD), self._keys.has_value(HEAD, b"")]
        self._transaction(never, [self._keys.put("check", b"")])

    # Leases

    def renew(self, lease: int) -> None:
        """Restart the duration of a lease. Raises Superseded if it has ended."""
        if self.gateway.call("lease/keepalive", {"ID": str(lease)}, _Lease, self._seconds).ttl <= 0:
            raise Superseded

    def revoke(self, lease: int) -> None:
        """End a lease, which deletes the key `leader` if it has that lease. Idempotent."""
        try:
            self.gateway.call("lease/revoke", {"ID": str(lease)}, Empty, self._seconds)
        except LeaseNotFound:
            return

    def evict(self, view: View) -> None:
        """Delete the key `leader` that `view` shows, if it is still there."""
        if view.lease:
            self.revoke(view.lease)
        else:  # a tool that copies keys, such as `etcdctl make-mirror`, drops their leases
            self._transaction([self._keys.has_value(HEAD, view.version)], [self._keys.delete(LEADER)])

    # Rotating the cluster key

    def share_data_keys(self, new: Vault) -> None:
        """Let the next cluster key decrypt the data too. Call this before any agent switches to that key."""
        self._change_data_keys(lambda cipher: cipher.shared_with(new))

    def retire_other_keys(self) -> None:
        """Revoke the access of all cluster keys but the current one, and encrypt later values with a new data key."""
        self._change_data_keys(Cipher.exclusive)

    def _change_data_keys(self, change: Callable[[Cipher], bytes]) -> None:
        self._get()
        if self._cipher is None:
            raise Missing(self.prefix, FORMAT)
        old, new = self._cipher.stored, change(self._cipher)
        if new == old:
            return
        unchanged = self._keys.has_value(FORMAT, old)
        outcome = self._transaction([unchanged], [self._keys.put(FORMAT, new)], [self._keys.get(FORMAT)])
        if not outcome.succeeded and [found.value for found in outcome.ranges()[0]] != [new]:
            raise Superseded


@contextmanager
def open_journal(settings: EtcdSettings, vault: Vault, seconds: float = CALL_SECONDS) -> Iterator[Journal]:
    """A journal with its own connections, for work outside a running agent."""
    with closing(Gateway(settings)) as gateway:
        yield Journal(gateway, vault, seconds)


def check_start(settings: EtcdSettings, vault: Vault, cluster: str = "", seconds: float = CALL_SECONDS) -> View:
    """Check that an agent could read and write its prefix, and return what is there. Blocks, and changes nothing.

    `cluster` is the id of the agent's cluster, or "" if any cluster is acceptable. Raises EtcdError.
    """
    with open_journal(settings, vault, seconds) as journal:
        view = journal.read()
        if cluster and view.head and view.head.cluster != cluster:
            raise ForeignPrefix(
                f"the data at {journal.prefix}/ in etcd belongs to the cluster {view.head.cluster}, but this agent's "
                f"data belongs to {cluster}; correct the prefix in ledger, or join that cluster with an empty data_dir"
            )
        journal.check_writable()
        return view
