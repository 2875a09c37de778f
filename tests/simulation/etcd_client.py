"""Simulates the runtime's etcd client (requests: meshcron/core/effects.py) over a link that drops and delays requests.

Each effect is a generator that yields calls to etcd and receives their results. A call is repeated until a response
arrives, so etcd may perform it several times, and after its sender has given up or died.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from meshcron.core import effects, events
from meshcron.domain.constants import SECOND_US
from meshcron.formats.etcd_values import Head, LeaderRecord, StoredSnapshot
from meshcron.formats.rows import LogRow
from tests.simulation.etcd import Etcd, RejectedError, SnapshotChunk, Value, chunk_key, log_key

if TYPE_CHECKING:
    from tests.simulation.host import Host

ATTEMPT_US = SECOND_US // 2
"""How long the client waits before it repeats a call at the next member of etcd."""

GIVE_UP_US = 10 * SECOND_US

BATCH_BYTES_MAX = 512 * 1024
PAGE_KEYS = (3, 64, 1_000)
"""How many log keys one response may contain. The smallest page makes the core read again."""

CHUNK_BYTES = 256 * 1024
CHUNKS_MIN = 3
"""Even a small snapshot has several chunks, so that a fault can interrupt its transfer."""

RECORDS_KEPT = 10
"""How many finished executions of each job a snapshot in etcd contains."""

EVERYTHING = (("log/", "log0"), ("snapshot/", "snapshot0"))

Call = Callable[[], Any]
Steps = Generator[Call, Any, events.Event | None]


class Request:
    """One request of an agent, from its effect to its response."""

    def __init__(self, etcd: Etcd, host: Host, effect: effects.EtcdRequest) -> None:
        self._etcd = etcd
        self._host = host
        self._incarnation = host.incarnation
        self._world = host.world
        self._effect = effect
        self._number = getattr(effect, "request", 0)
        self._version = etcd.new_version()
        """The stored bytes of the head that this request writes, if any. They are the same in each attempt."""
        self._steps = self._perform(effect)
        self._pending: Call | None = None
        """The call whose response the client waits for."""
        self._attempts = 0

    def start(self) -> None:
        self._next(None)

    # The link

    def _next(self, result: object) -> None:
        try:
            self._pending = self._steps.send(result)
        except StopIteration as end:
            self._respond(end.value)
        else:
            self._attempt(self._pending, self._world.now_us + GIVE_UP_US)

    def _attempt(self, call: Call, until_us: int) -> None:
        if self._pending is not call:
            return
        if self._world.now_us >= until_us:
            self._respond(events.EtcdFailed(request=self._number, kind="unavailable", why="etcd does not respond"))
            return
        self._attempts += 1
        etcd, rng, conditions = self._etcd, self._etcd.random, self._etcd.conditions
        arrive = partial(self._arrive, call, self._attempts)
        self._unless_paused(ATTEMPT_US, lambda: self._attempt(call, until_us))
        if self._is_cut_off() or rng.random() < conditions.lost_request:
            return
        if etcd.hold is not None and etcd.hold(self._host, self._effect):
            etcd.hung.append(arrive)
        elif rng.random() < conditions.late_request:
            self._world.happened["late request to etcd"] += 1
            self._world.later(rng.randrange(ATTEMPT_US, conditions.late_us), arrive)
        else:
            self._world.later(rng.randrange(*conditions.delay_us), arrive)

    def _arrive(self, call: Call, attempt: int) -> None:
        etcd = self._etcd
        if not etcd.is_up:
            return
        try:
            act = partial(self._next, call())
        except RejectedError as error:
            act = partial(self._respond, events.EtcdFailed(request=self._number, kind="rejected", why=str(error)))
        if self._is_cut_off() or etcd.random.random() < etcd.conditions.lost_response:
            self._world.happened["lost response of etcd"] += 1
            return

        def receive() -> None:
            if self._pending is call and self._attempts == attempt:  # the client has closed older connections
                act()

        self._unless_paused(etcd.random.randrange(*etcd.conditions.delay_us), receive)

    def _is_cut_off(self) -> bool:
        return self._host in self._etcd.cut_off or self._world.is_unplugged(self._host)

    def _unless_paused(self, delay_us: int, act: Callable[[], None]) -> None:
        """Schedule an action of the client. It waits while the agent is paused, and is dropped if the agent dies."""

        def when_running() -> None:
            if self._host.incarnation != self._incarnation or self._pending is None:
                return
            if self._host.paused_until_us:
                self._world.later(ATTEMPT_US // 10, when_running)
            else:
                act()

        self._world.later(delay_us, when_running)

    def _respond(self, event: events.Event | None) -> None:
        self._pending = None
        if event is not None:
            self._host.give(event)

    # The requests

    def _perform(self, effect: effects.EtcdRequest) -> Steps:
        etcd = self._etcd
        match effect:
            case effects.ReadEtcd():
                return (yield from self._read(effect))
            case effects.AcquireLeaderKey():
                lease = yield partial(etcd.grant, effect.lease_seconds * SECOND_US)
                return self._written((yield partial(self._acquire, effect, lease)), lease)
            case effects.WriteEtcd():
                return self._written((yield partial(self._write, effect)))
            case effects.CloseHead():
                assert effect.head.closed, "an open head is written without a lease"
                return self._written((yield partial(self._close, effect)))
            case effects.RenewLease():
                alive = yield partial(etcd.renew, effect.lease)
                return events.LeaseRenewed(request=self._number) if alive else self._conflict()
            case effects.RevokeLease():
                yield partial(etcd.revoke, effect.lease)
                return None
            case effects.UploadSnapshot():
                return (yield from self._upload(effect))
            case effects.DownloadSnapshot():
                return (yield from self._download(effect.snapshot))

    def _conflict(self) -> events.EtcdFailed:
        return events.EtcdFailed(request=self._number, kind="conflict")

    def _written(self, found: bytes, lease: int = 0) -> events.Event:
        """The response to a transaction after which etcd has the version `found`."""
        if found != self._version:
            return self._conflict()
        return events.EtcdWritten(request=self._number, version=found, lease=lease)

    def _read(self, effect: effects.ReadEtcd) -> Steps:
        etcd = self._etcd

        def look() -> tuple[LeaderRecord | None, int, Head | None, bytes]:
            return etcd.leader, etcd.keys.leader_lease, etcd.head, etcd.keys.version

        leader, lease, head, version = yield look
        if leader is not None and (leader.node_id, leader.term) == effect.evict:
            yield partial(etcd.revoke, lease)
            leader, lease, head, version = yield partial(look)  # a new object, because it is a new call
        rows: list[LogRow] = []
        after, compacted = effect.after_index, head.snapshot.index if head and head.snapshot else 0
        if head is not None and after is not None and compacted <= after < head.index:
            batches = yield partial(etcd.batches_after, after)
            for batch in batches[: etcd.random.choice(PAGE_KEYS)]:
                if batch[0].index <= after + len(rows) + 1:
                    rows += [row for row in batch if after < row.index <= head.index]
        wall_us = (self._world.true_wall_us + etcd.clock_shift_us) // SECOND_US * SECOND_US
        return events.EtcdRead(
            request=self._number,
            leader=leader,
            head=head,
            version=version,
            rows=tuple(rows),
            etcd_wall_us=wall_us,
        )

    def _acquire(self, effect: effects.AcquireLeaderKey, lease: int) -> bytes:
        etcd = self._etcd
        etcd.require_space()
        if etcd.leader is None and etcd.keys.version == effect.expected and lease in etcd.keys.leases:
            puts: dict[str, Value] = {"leader": effect.leader, "head": effect.head}
            etcd.commit(puts, EVERYTHING if effect.clear else (), lease, self._version)
        return etcd.keys.version

    def _write(self, effect: effects.WriteEtcd) -> bytes:
        etcd, head = self._etcd, effect.head
        assert sum(len(row.body) for row in effect.rows) <= BATCH_BYTES_MAX, "a batch of entries is too large"
        puts: dict[str, Value] = {"head": head}
        if effect.rows:
            puts[log_key(head.index)] = effect.rows
        if effect.leader is not None:
            puts["leader"] = effect.leader
        deletes: tuple[tuple[str, str], ...] = ()
        if effect.compact:
            assert head.snapshot is not None, "the log is compacted without a snapshot"
            kept = f"snapshot/{head.snapshot.name}"
            deletes = ("log/", log_key(head.snapshot.index + 1)), ("snapshot/", f"{kept}/"), (f"{kept}0", "snapshot0")
        etcd.require_space()
        if etcd.keys.leader_lease == effect.lease and etcd.keys.version == effect.expected:
            etcd.commit(puts, deletes, effect.lease, self._version)
        return etcd.keys.version

    def _close(self, effect: effects.CloseHead) -> bytes:
        self._etcd.require_space()
        if self._etcd.keys.version == effect.expected:
            self._etcd.commit({"head": effect.head}, version=self._version)
        return self._etcd.keys.version

    def _upload(self, effect: effects.UploadSnapshot) -> Steps:
        etcd, catalog = self._etcd, self._host.disk.catalog()
        executions, omitted = self._host.disk.newest_records(RECORDS_KEPT)
        size_bytes = len(msgspec.json.encode((catalog, executions)))
        count = max(CHUNKS_MIN, size_bytes // CHUNK_BYTES + 1)
        chunk = SnapshotChunk(catalog, executions, omitted, size_bytes // count)

        def put(key: str) -> bool:
            etcd.require_space()
            if etcd.keys.leader_lease != effect.lease:
                return False
            assert etcd.keys.values.get(key, chunk) is chunk, f"21: two snapshots have the name {effect.name}"
            etcd.commit({key: chunk})
            return True

        for number in range(count):
            if not (yield partial(put, chunk_key(effect.name, number))):
                return self._conflict()
        index = int(catalog.meta["applied"].split()[0])
        stored = StoredSnapshot(name=effect.name, index=index, chunks=count, size_bytes=size_bytes)
        return events.SnapshotUploaded(request=self._number, snapshot=stored)

    def _download(self, stored: StoredSnapshot) -> Steps:
        for number in range(stored.chunks):
            chunk = yield partial(self._get, chunk_key(stored.name, number))
            if chunk is None:
                return self._conflict()
        index, term, crc = map(int, chunk.catalog.meta["applied"].split())
        self._world.happened["snapshot loaded from etcd"] += 1
        arrived = self._host.arrived = events.SnapshotArrived("", 0, index, term, crc, chunk.catalog)
        self._host.disk.offered = chunk.executions, chunk.omitted, index
        return arrived

    def _get(self, key: str) -> Value | None:
        return self._etcd.keys.values.get(key)
