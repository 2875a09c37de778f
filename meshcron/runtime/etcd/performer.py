"""Performs the core's requests to etcd in threads, and passes the responses back as events.

The contract is in core/effects.py. Each type of request has its own thread and connections, so that a large write or a
snapshot never delays the renewal of the lease. Encoding, compression and encryption happen in these threads too.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Literal, assert_never

from meshcron.core import effects
from meshcron.core.effects import EtcdRequest, InstallSnapshot
from meshcron.core.events import EtcdFailed, EtcdRead, EtcdWritten, Event, LeaseRenewed, SnapshotUploaded
from meshcron.runtime.etcd import errors, snapshots
from meshcron.runtime.etcd.errors import EtcdError
from meshcron.runtime.etcd.gateway import CALL_SECONDS, Gateway
from meshcron.runtime.etcd.health import MemberHealth, read_health
from meshcron.runtime.etcd.journal import Journal
from meshcron.runtime.etcd.settings import EtcdSettings
from meshcron.store.log import LogBase
from meshcron.store.snapshot import READ_ERRORS, Chunk
from meshcron.vault import Vault

REVOKE_SECONDS = 0.5
"""How long a stopping agent waits for the revocation of its lease, which lets another agent lead sooner."""


_Response = tuple[Event | None, Iterable[Chunk] | None]
"""The event for the core, and the chunks of the snapshot that it announces, if any."""


class _Worker:
    """A thread that uses one journal. It is a daemon, so that a stopping agent does not wait for etcd or for DNS."""

    def __init__(self, name: str, journal: Journal) -> None:
        self._journal = journal
        self._queue: SimpleQueue[tuple[Callable[[Journal], Any], Future[Any]] | None] = SimpleQueue()
        threading.Thread(target=self._run, name=f"etcd {name}", daemon=True).start()

    def submit[Result](self, work: Callable[[Journal], Result]) -> Future[Result]:
        done: Future[Result] = Future()
        self._queue.put((work, done))
        return done

    def close(self) -> None:
        self._journal.gateway.interrupt()
        self._queue.put(None)

    def _run(self) -> None:
        with closing(self._journal.gateway):
            while self._run_next():
                pass

    def _run_next(self) -> bool:
        """Returning after each item frees its result before the thread waits again."""
        if (item := self._queue.get()) is None:
            return False
        work, done = item
        if done.set_running_or_notify_cancel():
            try:
                done.set_result(work(self._journal))
            except Exception as error:  # noqa: BLE001 - it is raised again on the event loop
                done.set_exception(error)
        return True


class Performer:
    """An agent's access to etcd. Use it only on the event loop's thread."""

    def __init__(
        self,
        settings: EtcdSettings,
        vault: Vault,
        database: Path,
        install: Callable[[int, LogBase, Iterable[Chunk]], None],
        seconds: float = CALL_SECONDS,
    ) -> None:
        """`install` is the writer's function that replaces the database's content with a snapshot."""
        self._gateway = Gateway(settings)
        self._vault = vault
        self._database = database
        self._install = install
        self._seconds = seconds
        self._workers: dict[str, _Worker] = {}
        self._loop: asyncio.AbstractEventLoop
        self._handle: Callable[[Event], None]
        self._fail: Callable[[Exception], None]
        self._closed = False
        self._downloaded: Iterable[Chunk] | None = None
        """The chunks of a snapshot, while the core handles its SnapshotArrived event."""
        self.error: EtcdError | None = None
        """The error of the core's last finished request; None = etcd served it."""

    def start(self, handle: Callable[[Event], None], fail: Callable[[Exception], None]) -> None:
        """Set the callbacks for events, and for an exception that is a bug in meshcron."""
        self._loop = asyncio.get_running_loop()
        self._handle, self._fail = handle, fail

    async def close(self) -> None:
        """Abort all requests, except that a revocation gets a moment to finish. No event follows."""
        self._closed = True
        if revoking := self._workers.get(effects.RevokeLease.__name__):
            with suppress(TimeoutError):
                async with asyncio.timeout(REVOKE_SECONDS):
                    await asyncio.wrap_future(revoking.submit(lambda _: None))
        for worker in self._workers.values():
            worker.close()

    # For the driver

    def perform(self, request: EtcdRequest) -> None:
        """Start a request and return at once."""

        def on_request_finished(done: Future[_Response]) -> None:
            with suppress(RuntimeError):  # the event loop has been closed
                self._loop.call_soon_threadsafe(self._respond, request, done)

        self._worker(type(request).__name__).submit(partial(self._execute, request)).add_done_callback(
            on_request_finished
        )

    def install_snapshot(self, effect: InstallSnapshot) -> bool:
        """Install the snapshot that has just arrived, if it came from etcd. Returns whether it did."""
        if self._downloaded is not None:
            self._install(effect.n, LogBase(effect.index, effect.term, effect.crc), self._downloaded)
        return self._downloaded is not None

    # For the status and the key rotation

    @property
    def lease_warning(self) -> str:
        """A warning if etcd granted this agent a longer lease than it requested; otherwise ""."""
        return self._gateway.lease_warning

    async def health(self) -> tuple[MemberHealth, ...]:
        """Query each member of etcd."""
        return await asyncio.wrap_future(self._worker("health").submit(lambda journal: read_health(journal.gateway)))

    async def check_access(self, seconds: float) -> None:
        """Raise the EtcdError that a read or a write would get. The requests are repeated for `seconds`."""

        def check(own: Journal) -> None:
            journal = Journal(own.gateway, self._vault, seconds)
            journal.read()
            journal.check_writable()

        await asyncio.wrap_future(self._worker("health").submit(check))

    async def prepare_rotation(self, new: Vault) -> None:
        """Let the next cluster key decrypt etcd's data, before any agent switches to it. Raises EtcdError."""
        await asyncio.wrap_future(self._worker("rotation").submit(lambda journal: journal.share_data_keys(new)))

    async def finish_rotation(self) -> None:
        """Revoke the access of all other cluster keys. An agent that still has one exits. Raises EtcdError."""
        await asyncio.wrap_future(self._worker("rotation").submit(Journal.retire_other_keys))

    def _worker(self, name: str) -> _Worker:
        if name not in self._workers:
            self._workers[name] = _Worker(name, Journal(self._gateway.sibling(), self._vault, self._seconds))
        return self._workers[name]

    def _respond(self, request: EtcdRequest, done: Future[_Response]) -> None:
        if self._closed:
            return
        try:
            event, self._downloaded = done.result()
            self.error = None
        except EtcdError as error:
            self.error = None if isinstance(error, errors.Superseded) else error
            event = None if isinstance(request, effects.RevokeLease) else _failed(request.request, error)
        except Exception as error:  # noqa: BLE001 - the driver stops the agent
            self._fail(error)
            return
        if event is not None:
            self._handle(event)
        self._downloaded = None

    # In the threads

    def _execute(self, request: EtcdRequest, journal: Journal) -> _Response:
        try:
            if isinstance(request, effects.DownloadSnapshot):
                return snapshots.download(journal, request.snapshot, self._database.parent)
            if isinstance(request, effects.UploadSnapshot):
                stored = snapshots.upload(journal, request.lease, request.name, self._database)
                return SnapshotUploaded(request=request.request, snapshot=stored), None
        except (OSError, *READ_ERRORS) as error:
            why = f"cannot copy a snapshot between etcd and {self._database.parent}: {error}"
            raise EtcdError(f"{why}; check the free space and the health of that disk") from None
        return _execute_one(request, journal), None


def _execute_one(
    request: effects.ReadEtcd
    | effects.AcquireLeaderKey
    | effects.WriteEtcd
    | effects.CloseHead
    | effects.RenewLease
    | effects.RevokeLease,
    journal: Journal,
) -> Event | None:
    match request:
        case effects.ReadEtcd():
            return _read(request, journal)
        case effects.AcquireLeaderKey():
            version, lease = journal.acquire(
                request.expected, request.head, request.leader, request.lease_seconds, clear=request.clear
            )
            return EtcdWritten(request=request.request, version=version, lease=lease)
        case effects.WriteEtcd():
            version = journal.append(
                request.lease, request.expected, request.head, request.rows, request.leader, compact=request.compact
            )
            return EtcdWritten(request=request.request, version=version)
        case effects.CloseHead():
            return EtcdWritten(request=request.request, version=journal.close_head(request.expected, request.head))
        case effects.RenewLease():
            journal.renew(request.lease)
            return LeaseRenewed(request=request.request)
        case effects.RevokeLease():
            journal.revoke(request.lease)
            return None
        case _:
            assert_never(request)


def _read(request: effects.ReadEtcd, journal: Journal) -> EtcdRead:
    view = journal.read()
    if view.leader and (view.leader.node_id, view.leader.term) == request.evict:
        journal.evict(view)
        view = journal.read()
    rows = journal.read_page(view.head, request.after_index) if view.head and request.after_index is not None else ()
    return EtcdRead(
        request=request.request,
        leader=view.leader,
        head=view.head,
        version=view.version,
        rows=tuple(rows),
        etcd_wall_us=journal.gateway.server_wall_us,
    )


def _failed(request: int, error: EtcdError) -> EtcdFailed:
    kind: Literal["conflict", "unavailable", "rejected", "unreadable"]
    match error:
        case errors.Superseded():
            kind = "conflict"
        case errors.Unavailable():
            kind = "unavailable"
        case errors.Missing():
            kind = "rejected"  # this agent may have a complete copy, and its jobs keep running
        case errors.Damaged() | errors.WrongKey() | errors.NewerLayout() | errors.ForeignPrefix():
            kind = "unreadable"
        case _:
            kind = "rejected"
    return EtcdFailed(request=request, kind=kind, why=str(error))
