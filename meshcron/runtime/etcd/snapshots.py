"""Copies a snapshot between the database and etcd, one chunk at a time. Both directions block."""

from __future__ import annotations

import tempfile
import weakref
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec

from meshcron.core.events import SnapshotArrived
from meshcron.formats.etcd_values import StoredSnapshot
from meshcron.formats.rows import ExecutionRow, KeyedRow
from meshcron.runtime.etcd.errors import Undecodable
from meshcron.runtime.etcd.journal import Journal
from meshcron.runtime.etcd.keys import chunk_name
from meshcron.runtime.peers.snapshots import catalog_of
from meshcron.store.snapshot import Chunk, Snapshot, open_chunk


class SpooledChunks:
    """Chunks in an unnamed temporary file, which is closed with this object. They can be iterated repeatedly."""

    def __init__(self, directory: Path) -> None:
        self._file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115 - the database's writer decides how long it lives
        weakref.finalize(self, self._file.close)
        self._sizes: list[int] = []

    def append(self, chunk: Chunk) -> None:
        self._sizes.append(self._file.write(msgspec.msgpack.encode(chunk)))
        self._file.flush()

    def __iter__(self) -> Iterator[Chunk]:
        self._file.seek(0)
        for size in self._sizes:
            yield msgspec.msgpack.decode(self._file.read(size), type=Chunk)


def upload(journal: Journal, lease: int, name: str, database: Path) -> StoredSnapshot:
    """Write the state and the recent history of a database to etcd. Raises EtcdError, OSError and sqlite3.Error."""
    chunks = size_bytes = 0
    with closing(Snapshot(database)) as snapshot:
        snapshot.start()
        index = int(snapshot.meta["applied"].split()[0])
        for chunk in snapshot.chunks(recent_history=True):
            journal.write_chunk(lease, name, chunk)
            chunks += 1
            size_bytes += len(chunk.rows)
    return StoredSnapshot(name=name, index=index, chunks=chunks, size_bytes=size_bytes)


def download(journal: Journal, snapshot: StoredSnapshot, directory: Path) -> tuple[SnapshotArrived, SpooledChunks]:
    """Read a snapshot into a temporary file in `directory`. Raises EtcdError and OSError.

    Only the state that every agent keeps in memory is returned in the event. The history stays in the file.
    """
    chunks = SpooledChunks(directory)
    state: list[KeyedRow] = []
    for chunk in journal.read_snapshot(snapshot):
        try:
            state += [row for row in open_chunk(chunk) if not _is_history(row)]
        except ValueError:
            raise Undecodable(journal.prefix, chunk_name(snapshot.name, chunk.number)) from None
        chunks.append(chunk)
    catalog = catalog_of(state)
    index, term, crc = map(int, catalog.meta["applied"].split())
    return SnapshotArrived("", 0, index, term, crc, catalog), chunks


def _is_history(row: KeyedRow) -> bool:
    return isinstance(row, ExecutionRow) and row.execution.status.final
