"""Salvages a damaged database: keeps the rows before and after a bad page, and a contiguous part of the log."""

from __future__ import annotations

import os
import shutil
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from meshcron.errors import DamagedStore, StartRefused
from meshcron.files import PRIVATE_DIRECTORY_MODE, exists, sync_directory
from meshcron.formats.rows import BallotRow, LogRow
from meshcron.store.database import DATABASE, PAGE_BYTES, SHM, SUMS, WAL, create_empty, settle, translated
from meshcron.store.files.hard_state import HardState, HardStateFile
from meshcron.store.files.page_sums import PageSums
from meshcron.store.files.wal import WalScan, copy_repaired, scan
from meshcron.store.inspection import refuse_newer, refuse_unknown
from meshcron.store.log import LogBase, intact_rows, log_end, read_base, write_base, write_entries
from meshcron.store.shapes import BY_TABLE, SHAPES, Shape, SqlValue
from meshcron.store.statements import upsert
from meshcron.store.store import HARD_STATE
from meshcron.store.tables import Tables

_ROWS_COPIED = 256
"""How many rows are copied at a time."""

LOG_COLUMNS = ("idx", "term", "crc", "body")


def copy_rows(source: sqlite3.Connection, target: sqlite3.Connection, shape: Shape) -> bool:
    """Copy the readable, valid rows of a table.

    Returns True if no row was lost. Raises sqlite3.Error if the target cannot be written.
    """
    complete = True
    for order in ("ASC", "DESC"):
        found = Reading(source, shape.table, shape.columns, order)
        while part := list(islice(found.rows, _ROWS_COPIED)):
            rows = _valid(shape, part)
            complete = complete and len(rows) == len(part)
            upsert(target, shape, rows)
        if found.whole:
            return complete
        complete = False
    return False


def readable_log(source: sqlite3.Connection) -> list[LogRow]:
    """Return the readable log entries in order, without verifying their checksum chain."""
    entries: dict[int, LogRow] = {}
    for order in ("ASC", "DESC"):
        found = Reading(source, "log", LOG_COLUMNS, order)
        for values in found.rows:
            if [type(value) for value in values] == [int, int, int, bytes]:
                entries[values[0]] = LogRow(*values)
        if found.whole:
            break
    return [entries[index] for index in sorted(entries)]


class Reading:
    """Iterates over a table in rowid order until the first bad page.

    Afterwards, `whole` is True if all rows were read.
    """

    def __init__(self, source: sqlite3.Connection, table: str, columns: Sequence[str], order: str) -> None:
        self.whole = False
        self.rows = self._walk(source, f"SELECT {', '.join(columns)} FROM {table} NOT INDEXED ORDER BY rowid {order}")

    def _walk(self, source: sqlite3.Connection, sql: str) -> Iterator[tuple[Any, ...]]:
        try:
            yield from source.execute(sql)
            self.whole = True
        except sqlite3.DatabaseError, UnicodeDecodeError:
            return


def chain_through(applied: LogBase, base: LogBase, log: Sequence[LogRow]) -> tuple[LogBase, list[LogRow]]:
    """Choose the part of a damaged log to keep. Returns the entry before that part, and the entries of the part.

    The part is the unbroken checksum chain that includes `applied`, the last entry whose effect is in the other tables.
    So earlier entries may be missing, but the part may have no gap after `applied`. If no chain includes `applied`, the
    new log is empty and begins after that entry.
    """
    rest = list(log)
    while True:
        count = intact_rows(base, rest)
        run, rest = rest[:count], rest[count:]
        if _reaches(applied, [base, *(LogBase(row.index, row.term, row.crc) for row in run)]):
            return base, run
        if not rest:
            return applied, []
        if rest[0].index == applied.index + 1:
            base = applied
        else:
            base, rest = LogBase(rest[0].index, rest[0].term, rest[0].crc), rest[1:]


def _reaches(applied: LogBase, run: list[LogBase]) -> bool:
    place = applied.index - run[0].index
    return 0 <= place < len(run) and (applied.crc is None or run[place].crc in {None, applied.crc})


def _valid(shape: Shape, found: list[tuple[Any, ...]]) -> list[tuple[SqlValue, ...]]:
    try:
        return [shape.values(row) for row in shape.rows(found)]
    except msgspec.MsgspecError, ValueError:
        if len(found) == 1:
            return []
        return [values for columns in found for values in _valid(shape, [columns])]


WORK_DIRECTORY = "salvage.work"
"""The working directory in which the new database is built. The next salvage removes any leftovers of a crash."""


class SalvageReport(Struct, frozen=True, kw_only=True):
    set_aside: tuple[str, ...]
    """The new names of the damaged files, in the data directory."""
    last: LogBase
    """The last log entry that was kept."""
    entries_lost_max: int
    """The number of lost entries known to have followed `last`. A rolled-back database may have lost more."""
    incomplete: tuple[str, ...]
    """The tables that lost rows."""
    verified: bool
    """False if the page checksums were lost too, so that rows may contain undetected corruption."""
    meta: dict[str, str]
    """The `meta` table of the new database."""


class _Source(Struct, frozen=True):
    """Describes which parts of the damaged files can be trusted."""

    wal_bytes: int
    bad_pages: list[int]
    page_bytes: int
    verified: bool


class _Kept(Struct, frozen=True):
    """The content that was rescued into the new database."""

    base: LogBase
    log: list[LogRow]
    newest_index: int
    incomplete: tuple[str, ...]
    meta: dict[str, str]
    ballot: BallotRow


def salvage(
    data_dir: Path, label: str, applied: Callable[[dict[str, str]], LogBase], needs_all_rows: Sequence[str] = ()
) -> SalvageReport:
    """Replace the damaged database of a stopped agent with a new one that has all the intact content.

    The caller must hold the lock on the data directory. The damaged files are kept under new names that include
    `label`. `applied` extracts the last applied log entry from the `meta` table, and raises KeyError or ValueError if
    the table lacks it. The keys `needs_all_rows` are removed from that table if any row is lost.

    Raises StartRefused, without changing anything, if too little is left or the database has another version. After a
    crash during the salvage, all old files still exist, and the next start rejects the directory as damaged.
    """
    recorded = _read_hard_state(data_dir / HARD_STATE)
    work = data_dir / WORK_DIRECTORY
    shutil.rmtree(work, ignore_errors=True)
    try:
        with translated(data_dir / DATABASE):
            work.mkdir(mode=PRIVATE_DIRECTORY_MODE)
            source = _copy(data_dir, work)
            kept = _rescue(work, recorded, applied, needs_all_rows)
            newest = max(kept.newest_index, recorded.last_index, _peek(data_dir, work))
            set_aside = _exchange(data_dir, work, label)
            _write_hard_state(data_dir, recorded, kept)
    finally:
        shutil.rmtree(work, ignore_errors=True)
    last = log_end(kept.base, kept.log)
    return SalvageReport(
        set_aside=set_aside,
        last=last,
        entries_lost_max=max(0, newest - last.index),
        incomplete=kept.incomplete,
        verified=source.verified,
        meta=kept.meta,
    )


def _read_hard_state(path: Path) -> HardState:
    """Read `hard_state`, or return an empty state if both of its slots are damaged."""
    file = HardStateFile(path)
    try:
        file.open()
        return file.state
    except DamagedStore:
        return HardState()
    finally:
        file.close()


def _copy(data_dir: Path, work: Path) -> _Source:
    """Copy the trusted parts of the database into `work`.

    Bad pages are zeroed, so that SQLite reports an error for them.
    """
    database, wal = data_dir / DATABASE, data_dir / WAL
    if not exists(database):
        raise StartRefused(
            f"{database} is missing, so there is nothing to salvage. Restore a backup; or start with an empty data "
            "directory, as a new agent."
        )
    found = scan(wal)
    refuse_newer(database, wal, found)
    source = _source(data_dir, found)
    if 1 not in source.bad_pages:
        refuse_unknown(database, wal, found)
    shutil.copyfile(database, work / DATABASE)
    with (work / DATABASE).open("r+b") as file:
        for number in source.bad_pages:
            if number > 1:  # SQLite cannot read a database without page 1, and most bits there do no harm
                file.seek((number - 1) * source.page_bytes)
                file.write(bytes(source.page_bytes))
    if source.wal_bytes:
        shutil.copyfile(wal, work / WAL)
        os.truncate(work / WAL, source.wal_bytes)
    return source


def _source(data_dir: Path, found: WalScan) -> _Source:
    """Decide which pages and WAL frames to trust.

    After a checkpoint, the database file may be newer than the intact part of the WAL.
    """
    sums = PageSums(data_dir / SUMS)
    try:
        sums.open()
    except DamagedStore:
        return _Source(found.size, [], PAGE_BYTES, verified=False)
    alone = sums.wrong_pages(data_dir / DATABASE, ())
    covered = sums.reach.salts == found.salts and sums.reach.frames >= found.frames
    if not found.frames or (covered and not alone):
        return _Source(0, alone, sums.page_bytes, verified=True)
    return _Source(found.size, [page for page in alone if page not in found.pages], sums.page_bytes, verified=True)


def _rescue(
    work: Path, recorded: HardState, applied: Callable[[dict[str, str]], LogBase], needs_all_rows: Sequence[str]
) -> _Kept:
    """Fill a new database from the working copy."""
    fresh, sums = work / "fresh", PageSums(work / SUMS)
    create_empty(fresh, sums)
    with closing(_connect(work / DATABASE)) as source, closing(_connect(fresh)) as target:
        target.execute("BEGIN")
        # An outdated mark of a standalone job could repeat a run. Without one, the leader sends the job again.
        shapes = (shape for shape in SHAPES.values() if shape.table != "standalone")
        complete = {shape.table: copy_rows(source, target, shape) for shape in shapes}
        if not all(complete.values()):
            target.executemany("DELETE FROM meta WHERE key = ?", [(key,) for key in needs_all_rows])
        tables = Tables(target)
        meta = tables.meta()
        if not complete["meta"]:
            raise StartRefused("the catalog is too damaged to salvage. Restore a backup.")
        try:
            entry = applied(meta)
        except KeyError, ValueError:
            raise StartRefused("the catalog has lost its position in the log. Restore a backup.") from None
        found = readable_log(source)
        base, log = chain_through(entry, _base(source, found), found)
        write_base(target, base)
        write_entries(target, log)
        ballot = max(tables.ballot(), BallotRow(recorded.term, recorded.voted_for), key=lambda row: row.term)
        upsert(target, BY_TABLE["ballot"], [BY_TABLE["ballot"].values(ballot)])
        target.execute("COMMIT")
    settle(fresh, sums)
    newest = found[-1].index if found else 0
    return _Kept(base, log, newest, tuple(name for name, all_of_it in complete.items() if not all_of_it), meta, ballot)


def _base(source: sqlite3.Connection, log: list[LogRow]) -> LogBase:
    try:
        return read_base(source)
    except sqlite3.DatabaseError:
        return LogBase(log[0].index - 1, 0, None) if log else LogBase()


def _peek(data_dir: Path, work: Path) -> int:
    """Return the index of the newest log entry in the WAL, including frames after the damage, or 0 if it is
    unreadable."""
    if not exists(data_dir / WAL):
        return 0
    copy = work / "peek"
    shutil.copyfile(data_dir / DATABASE, copy)
    copy_repaired(data_dir / WAL, work / "peek-wal")
    try:
        with closing(_connect(copy)) as connection:
            return connection.execute("SELECT max(idx) FROM log").fetchone()[0] or 0
    except sqlite3.DatabaseError:
        return 0


def _exchange(data_dir: Path, work: Path, label: str) -> tuple[str, ...]:
    """Rename the damaged files, and move the new files into place.

    The old WAL is removed first, because SQLite would otherwise apply it to the new database.
    """
    names = [name for name in (DATABASE, WAL, SUMS, HARD_STATE) if exists(data_dir / name)]
    quarantined = tuple(f"{name}.damaged-{label}" for name in names)
    for name, kept in zip(names, quarantined, strict=True):
        (data_dir / kept).hardlink_to(data_dir / name)
    sync_directory(data_dir)
    for name in (WAL, SHM):
        (data_dir / name).unlink(missing_ok=True)
    (work / SUMS).replace(data_dir / SUMS)
    (work / "fresh").replace(data_dir / DATABASE)
    sync_directory(data_dir)
    return quarantined


def _write_hard_state(data_dir: Path, recorded: HardState, kept: _Kept) -> None:
    last_index = log_end(kept.base, kept.log).index
    state = HardState(
        start=max(recorded.start, 1), term=kept.ballot.term, voted_for=kept.ballot.voted_for, last_index=last_index
    )
    file = HardStateFile(data_dir / HARD_STATE)
    file.create(state)
    file.close()


def _connect(path: Path) -> sqlite3.Connection:
    return sqlite3.connect(path, isolation_level=None)
