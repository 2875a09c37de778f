"""Reads a snapshot of the catalog (the replicated tables) in chunks, to send to another agent or to back up."""

from __future__ import annotations

import hashlib
import sqlite3
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from meshcron.formats.rows import KeyedRow
from meshcron.store.database import read_only
from meshcron.store.shapes import BY_TABLE, CATALOG, Shape

CHUNK_BYTES = 256 * 1024
"""Size limit of a chunk, unless a single row is larger. A message can have 512 KiB."""

READ_ERRORS = (sqlite3.Error,)
"""The errors that reading a snapshot may raise besides OSError."""

_ROWS_FETCHED = 64
"""How many rows are read at a time."""

RECENT_RECORDS = 10
"""How many finished executions of each job a snapshot with only the recent history includes, at least."""

_RECENT_EXECUTIONS = f"""
WHERE rowid IN (
    SELECT kept.rowid FROM (
        SELECT recent.uid, recent.run_id FROM job_states CROSS JOIN executions AS recent ON recent.rowid IN (
            SELECT rowid FROM executions INDEXED BY executions_by_job
            WHERE uid = job_states.uid AND status NOT IN ('armed', 'running')
            ORDER BY idx DESC, rowid DESC LIMIT {RECENT_RECORDS}
        )
        UNION SELECT uid, run_id FROM executions INDEXED BY executions_open WHERE status IN ('armed', 'running')
        UNION SELECT uid, run_id FROM owed
    ) AS runs CROSS JOIN executions AS kept INDEXED BY executions_by_run
    ON kept.run_id = runs.run_id AND kept.uid = runs.uid
) ORDER BY rowid
"""
"""Selects whole runs: a run that lacked its one failed execution would look successful."""


class Chunk(Struct, frozen=True, kw_only=True):
    """A group of rows from one table. Chunks are numbered consecutively from 0. Equal catalogs produce equal chunks."""

    number: int
    table: str
    rows: bytes
    """A JSON array of rows, each an array of column values in the order of shapes.py."""
    sha256: str
    last: bool = False
    """True for the final chunk, which has no rows."""


class Snapshot:
    """A consistent read-only view of the catalog, from `start` until `close`. It does not block the writer.

    Read one chunk per event loop iteration. The WAL grows while a snapshot is open.
    """

    def __init__(self, database: Path) -> None:
        self._path = database
        self._connection: sqlite3.Connection | None = None
        self.meta: dict[str, str] = {}
        """The `meta` table at `start`, including the index, term and CRC of the last applied entry."""

    def start(self) -> None:
        """Open the read transaction that fixes the snapshot's content. Raises sqlite3.Error."""
        self._connection = read_only(self._path)
        self._connection.execute("BEGIN")
        self.meta = dict(self._connection.execute("SELECT key, value FROM meta"))

    def chunks(self, *, recent_history: bool = False) -> Iterator[Chunk]:
        """Yield all chunks in key order. Each step reads about CHUNK_BYTES. Raises sqlite3.Error.

        With `recent_history`, the only executions included are those of unfinished runs, and of the runs to which each
        job's last RECENT_RECORDS finished executions belong. They are in stored order.
        """
        number = 0
        for table in CATALOG:
            selection = f"ORDER BY {', '.join(BY_TABLE[table].key_columns)}"
            if recent_history and table == "executions":
                selection = _RECENT_EXECUTIONS
            for rows in self._parts(BY_TABLE[table], selection):
                yield _chunk(number, table, rows)
                number += 1
        yield _chunk(number, "", b"[]", last=True)

    def as_stored(self) -> Iterator[tuple[str, bytes]]:
        """Yield (table name, rows as JSON) for each chunk, in the order in which SQLite stores the rows (by rowid).

        This saves a seek per row compared with `chunks`, but the order differs between agents. Raises sqlite3.Error.
        """
        for table in CATALOG:
            for rows in self._parts(BY_TABLE[table], "ORDER BY rowid"):
                yield table, rows

    def close(self) -> None:
        """End the read transaction. Idempotent."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _parts(self, shape: Shape, selection: str) -> Iterator[bytes]:
        if self._connection is None:
            raise ValueError("the snapshot is not started")
        sql = f"SELECT {', '.join(shape.columns)} FROM {shape.table} {selection}"
        cursor = self._connection.execute(sql)
        parts: list[bytes] = []
        size = 0
        while rows := cursor.fetchmany(_ROWS_FETCHED):
            for row in rows:
                part = msgspec.json.encode(row)
                if parts and size + len(part) > CHUNK_BYTES:
                    yield _array(parts)
                    parts, size = [], 0
                parts.append(part)
                size += len(part) + 1
        if parts:
            yield _array(parts)


def open_chunk(chunk: Chunk) -> list[KeyedRow]:
    """Verify and decode the rows of a chunk.

    Raises ValueError if the SHA-256 does not match or the rows are invalid.
    """
    if not is_sound(chunk):
        raise ValueError(f"chunk {chunk.number} of the snapshot does not match its SHA-256")
    if chunk.table not in CATALOG and not chunk.last:
        raise ValueError(f"chunk {chunk.number} of the snapshot has rows of the unknown table {chunk.table!r}")
    if chunk.last:
        return []
    try:
        return rows_of(chunk.table, chunk.rows)
    except ValueError as error:
        raise ValueError(f"chunk {chunk.number} of the snapshot: {error}") from None


def rows_of(table: str, rows: bytes) -> list[KeyedRow]:
    """Decode JSON rows of a catalog table. Raises ValueError."""
    if table not in CATALOG:
        raise ValueError(f"the catalog has no table {table!r}")
    try:
        return BY_TABLE[table].rows(msgspec.json.decode(rows, type=list[list[Any]]))
    except msgspec.MsgspecError as error:
        raise ValueError(str(error)) from None


def is_whole(chunks: Sequence[Chunk]) -> bool:
    """Whether these are all chunks of a snapshot, in order."""
    ends = [chunk.number for chunk in chunks if chunk.last]
    return [chunk.number for chunk in chunks] == list(range(len(chunks))) and ends == [len(chunks) - 1]


def _chunk(number: int, table: str, rows: bytes, *, last: bool = False) -> Chunk:
    return Chunk(number=number, table=table, rows=rows, sha256=_digest(number, table, rows, last=last), last=last)


def is_sound(chunk: Chunk) -> bool:
    """Whether a chunk's SHA-256 matches its content."""
    return chunk.sha256 == _digest(chunk.number, chunk.table, chunk.rows, last=chunk.last)


def _digest(number: int, table: str, rows: bytes, *, last: bool) -> str:
    return hashlib.sha256(f"{number}:{table}:{int(last)}:".encode() + rows).hexdigest()


def _array(parts: list[bytes]) -> bytes:
    return b"[" + b",".join(parts) + b"]"
