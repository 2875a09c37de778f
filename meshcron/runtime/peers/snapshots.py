"""Transfers a snapshot of the replicated state to an agent that is too far behind to catch up from the log.

The receiver requests one chunk at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import structlog
from msgspec import Struct

from meshcron.core.events import Event, SnapshotArrived, SnapshotSent
from meshcron.formats.ledger_messages import SnapshotChunk, SnapshotWanted
from meshcron.formats.messages import Message
from meshcron.formats.rows import (
    BallotRow,
    CallRow,
    ExecutionRow,
    JobRow,
    JobStateRow,
    KeyedRow,
    Loaded,
    MarkRow,
    MemberRow,
    MetaRow,
    PendingRow,
    TokenRow,
)
from meshcron.runtime.tasks import next_check
from meshcron.store.snapshot import READ_ERRORS, Chunk, Snapshot, is_sound, is_whole, open_chunk

STALLED_SECONDS = 10.0
"""The sender aborts if no chunk is requested for this long, because an open snapshot keeps the WAL growing."""

ABANDONED_SECONDS = 2 * STALLED_SECONDS
"""The receiver discards a partial snapshot if no chunk arrives for this long."""

REPEAT_SECONDS = 1.0
"""An unacknowledged chunk is resent after this time."""

log = structlog.get_logger("meshcron")


class Sending(Struct):
    """The state of an outgoing snapshot transfer."""

    term: int
    index: int
    snapshot: Snapshot
    chunks: Iterator[Chunk]
    current: Chunk
    asked_at: float


class Arriving(Struct):
    """The state of an incoming snapshot transfer."""

    sender: str
    term: int
    index: int
    chunks: list[Chunk]
    heard_at: float = 0.0


class Snapshots:
    """Sends and receives snapshots, on the event loop's thread. `now` returns monotonic seconds."""

    def __init__(self, database: Path, send: Callable[[str, Message], None], now: Callable[[], float]) -> None:
        self._database = database
        self._send = send
        self._now = now
        self._handle: Callable[[Event], None] = lambda _: None
        self._sending: dict[str, Sending] = {}
        self._failed: set[str] = set()
        """The members for which a snapshot could not be read.

        The core is notified at the next periodic check. If it were notified at once, it would retry endlessly within
        one event loop iteration.
        """
        self._arriving: Arriving | None = None
        self._whole: Arriving | None = None
        """The completely received snapshot, until `take` is called."""

    def start(self, handle: Callable[[Event], None]) -> None:
        """Set the callback for events."""
        self._handle = handle

    def close(self) -> None:
        """Close the snapshots that are being sent."""
        for transfer in self._sending.values():
            transfer.snapshot.close()
        self._sending.clear()

    # Sending

    def send(self, to: str, term: int) -> None:
        """Start sending a snapshot. The core later gets a SnapshotSent event with the result."""
        self._end(to)
        self._failed.discard(to)
        snapshot = Snapshot(self._database)
        try:
            snapshot.start()
            chunks = snapshot.chunks()
            first = next(chunks)
            index = int(snapshot.meta["applied"].split()[0])
        except (*READ_ERRORS, OSError, KeyError, ValueError):
            log.exception("a snapshot cannot be read")
            snapshot.close()
            self._failed.add(to)
            return
        self._sending[to] = Sending(term, index, snapshot, chunks, first, self._now())
        self._send_chunk(to)

    def on_chunk_wanted(self, sender: str, message: SnapshotWanted) -> None:
        """Send the next chunk that the receiver requests, or complete the transfer if it has the last one.

        A repeated request for the current chunk is ignored, because that chunk is in transit. If it were sent again,
        the receiver would respond to both copies, and every later chunk would be sent twice.
        """
        transfer = self._sending.get(sender)
        if transfer is None or message.index != transfer.index:
            return
        ahead = message.number - transfer.current.number
        if ahead in (0, 1):
            transfer.asked_at = self._now()
        if ahead != 1:
            return
        if transfer.current.last:
            self._end(sender)
            self._handle(SnapshotSent(sender, arrived=True))
            return
        try:
            transfer.current = next(transfer.chunks)
        except (*READ_ERRORS, OSError):
            log.exception("a snapshot cannot be read to its end")
            self._end(sender)
            self._failed.add(sender)
            return
        self._send_chunk(sender)

    async def watch(self) -> None:
        """Periodically resend unacknowledged chunks, abort stalled transfers and discard abandoned snapshots."""
        while True:
            await next_check(REPEAT_SECONDS)
            self._look()

    def _look(self) -> None:
        failed, self._failed = self._failed, set()
        for to in sorted(failed):
            self._handle(SnapshotSent(to, arrived=False))
        for to, transfer in list(self._sending.items()):
            waited = self._now() - transfer.asked_at
            if waited > STALLED_SECONDS:
                self._end(to)
                self._handle(SnapshotSent(to, arrived=False))
            elif waited > REPEAT_SECONDS:
                self._send_chunk(to)
        if self._is_old(self._arriving):
            self._arriving = None
        if self._is_old(self._whole):
            self._whole = None

    def _is_old(self, arriving: Arriving | None) -> bool:
        return arriving is not None and self._now() - arriving.heard_at > ABANDONED_SECONDS

    def _send_chunk(self, to: str) -> None:
        transfer = self._sending[to]
        chunk = transfer.current
        message = SnapshotChunk(
            term=transfer.term,
            index=transfer.index,
            number=chunk.number,
            table=chunk.table,
            sha256=chunk.sha256,
            last=chunk.last,
            payload=(chunk.rows,),
        )
        self._send(to, message)

    def _end(self, to: str) -> None:
        if transfer := self._sending.pop(to, None):
            transfer.snapshot.close()

    # Receiving

    def on_chunk(self, sender: str, message: SnapshotChunk) -> None:
        """Store a received chunk, and request the next one.

        When the snapshot is complete, the core gets a SnapshotArrived event and checks the sender.

        A duplicate chunk is acknowledged and changes nothing. But a chunk that has a known number and other content
        means that the sender has started over. It replaces the stored chunk, and all later chunks are discarded.
        """
        if len(message.payload) != 1:
            return
        arriving, which = self._arriving, (sender, message.term, message.index)
        if arriving is None or (arriving.sender, arriving.term, arriving.index) != which:
            if message.number:
                return
            arriving = self._arriving = Arriving(*which, [])
        arriving.heard_at = self._now()
        number, rows = message.number, message.payload[0]
        if not 0 <= number <= len(arriving.chunks):
            return
        chunk = Chunk(number=number, table=message.table, rows=rows, sha256=message.sha256, last=message.last)
        if arriving.chunks[number : number + 1] != [chunk]:
            if not is_sound(chunk):
                return
            arriving.chunks[number:] = [chunk]
        self._send(sender, SnapshotWanted(message.index, number + 1))
        if message.last and is_whole(arriving.chunks):
            self._arriving = None
            self._on_snapshot_arrived(arriving)

    def _on_snapshot_arrived(self, arriving: Arriving) -> None:
        try:
            catalog = catalog_of([row for chunk in arriving.chunks for row in open_chunk(chunk)])
            index, term, crc = (int(part) for part in catalog.meta["applied"].split())
        except ValueError, KeyError:
            log.exception("a snapshot is malformed", sender=arriving.sender)
            return
        self._whole = arriving
        self._handle(SnapshotArrived(arriving.sender, arriving.term, index, term, crc, catalog))

    def take(self) -> tuple[Chunk, ...]:
        """Return the chunks of the completely received snapshot, and forget them here to free their memory."""
        whole, self._whole = self._whole, None
        assert whole is not None, "no snapshot has arrived"
        return tuple(whole.chunks)


def catalog_of(found: list[KeyedRow]) -> Loaded:
    """Sort the rows of a snapshot into a `Loaded`, the structure in which an agent loads its state at startup.

    The parts that a snapshot lacks are left empty: the log, the Raft term and vote, and the job runner's local records.
    """
    return Loaded(
        ballot=BallotRow(0, ""),
        log=[],
        meta={row.key: row.value for row in found if isinstance(row, MetaRow)},
        jobs=[row for row in found if isinstance(row, JobRow)],
        job_states=[row for row in found if isinstance(row, JobStateRow)],
        open_executions=[
            row.execution for row in found if isinstance(row, ExecutionRow) and not row.execution.status.final
        ],
        owed=[row for row in found if isinstance(row, PendingRow)],
        members=[row.member for row in found if isinstance(row, MemberRow)],
        tokens=[row.token for row in found if isinstance(row, TokenRow)],
        calls=[row for row in found if isinstance(row, CallRow)],
        seen=[],
        specs=[],
        mark=MarkRow(0, 0, 0),
    )
