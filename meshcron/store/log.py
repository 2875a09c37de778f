"""The `log` table, which stores the Raft log.

Each entry's checksum includes that of the previous entry, forming a chain.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

from msgspec import Struct

from meshcron.formats.entries import CHAIN_START, chain
from meshcron.formats.rows import LogRow
from meshcron.store.batch import LogChange
from meshcron.store.statements import insert, queries

_SQL = queries()
_COLUMNS = 4


class LogBase(Struct, frozen=True, array_like=True):
    """The index, term and checksum of one log entry, from which the following entries continue the checksum chain.

    It describes either the last entry of the log, or the last entry that compaction removed. If `crc` is None
    (unknown), the checksum of the next entry is not verified.
    """

    index: int = 0
    term: int = 0
    crc: int | None = CHAIN_START


def read_base(connection: sqlite3.Connection) -> LogBase:
    """Return the last entry that compaction removed from the log; its index is 0 if there is none.

    Raises sqlite3.Error.
    """
    found = connection.execute(_SQL["log_base"]).fetchone()
    return LogBase(*found) if found else LogBase()


def write_base(connection: sqlite3.Connection, base: LogBase) -> None:
    """Record that the log begins after the entry `base`. Raises sqlite3.Error."""
    connection.execute("INSERT OR REPLACE INTO log_base VALUES (1, ?, ?, ?)", (base.index, base.term, base.crc))


def read_log(connection: sqlite3.Connection) -> list[LogRow]:
    """Read all stored log entries in order. Raises ValueError if the checksum chain is broken, and sqlite3.Error."""
    rows = [LogRow(*found) for found in connection.execute(_SQL["log"])]
    intact = intact_rows(read_base(connection), rows)
    if intact < len(rows):
        raise ValueError(f"the log is damaged at entry {rows[intact].index}: its chain of checksums is broken")
    return rows


def intact_rows(base: LogBase, rows: Iterable[LogRow]) -> int:
    """Count the leading rows that continue the checksum chain from `base`."""
    count = 0
    for row in rows:
        if not _follows(base, row):
            break
        base = LogBase(row.index, row.term, row.crc)
        count += 1
    return count


def log_end(base: LogBase, rows: list[LogRow]) -> LogBase:
    """The last entry of the log, or `base` when the log is empty."""
    return LogBase(rows[-1].index, rows[-1].term, rows[-1].crc) if rows else base


def write_log(connection: sqlite3.Connection, end: LogBase, change: LogChange) -> LogBase:
    """Apply a change to the log, whose last entry is `end`, and return the new last entry.

    Raises sqlite3.Error, and ValueError for rows that do not continue the log. The agent must then stop.
    """
    if change.rows:
        end = _append(connection, end, change.rows)
    if change.cut is not None:
        end = _cut(connection, end, change.cut)
    return end


def write_entries(connection: sqlite3.Connection, rows: list[LogRow]) -> None:
    """Insert log entries whose checksum chain the caller has verified. Raises sqlite3.Error."""
    insert(connection, "log", _COLUMNS, [(row.index, row.term, row.crc, row.body) for row in rows])


def _append(connection: sqlite3.Connection, end: LogBase, rows: list[LogRow]) -> LogBase:
    first = rows[0].index
    if first != end.index + 1:
        if first > end.index + 1:
            raise ValueError(f"entry {first} leaves a gap in the log, which ends with {end.index}")
        connection.execute("DELETE FROM log WHERE idx >= ?", (first,))
        end = _before(connection, first)
    intact = intact_rows(end, rows)
    if intact < len(rows):
        raise ValueError(f"entry {rows[intact].index} does not continue the chain of the log")
    write_entries(connection, rows)
    return log_end(end, rows)


def _before(connection: sqlite3.Connection, first: int) -> LogBase:
    found = connection.execute(_SQL["previous_crc"], {"index": first - 1}).fetchone()
    if found is None and first > 1:
        raise ValueError(f"entry {first} is older than the oldest stored entry")
    return LogBase(first - 1, 0, found[0] if found else CHAIN_START)


def _cut(connection: sqlite3.Connection, end: LogBase, cut: int) -> LogBase:
    """Remove the entries up to index `cut`, and return the log's new last entry.

    If `cut` is beyond the end of the log, the log continues after `cut`, whose term and checksum are unknown.
    """
    if cut > end.index:
        end = LogBase(cut, 0, None)
        write_base(connection, end)
    else:
        connection.execute(
            "INSERT OR REPLACE INTO log_base SELECT 1, idx, term, crc FROM log WHERE idx = ?",
            (cut,),
        )
    connection.execute("DELETE FROM log WHERE idx <= ?", (cut,))
    return end


def _follows(base: LogBase, row: LogRow) -> bool:
    if row.index != base.index + 1:
        return False
    return base.crc is None or row.crc == chain(base.crc, row.index, row.term, row.body)
