"""The two SQLite connections of an agent: one for writes and checkpoints, and one for reads.

A checkpoint copies the write-ahead log (WAL) into the database file. Automatic checkpoints are disabled, even on close,
because the page checksums (files/page_sums.py) must be written first.

Only one connection may write and checkpoint, and no other program may open the database of a running agent. Otherwise
SQLite 3.7.0 to 3.51.2 can lose the WAL.
"""

from __future__ import annotations

import sqlite3
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from meshcron.errors import StartRefused
from meshcron.files import rename_durably, write_new
from meshcron.store.errors import damaged, describe_error
from meshcron.store.files.page_sums import PageSums, pages_of
from meshcron.store.files.wal import WalIndex, WalPosition, images
from meshcron.store.statements import schema

VERSION = 6
"""The version of schema.sql, in PRAGMA user_version. Every release has this one."""

DATABASE = "database"
WAL = "database-wal"
SHM = "database-shm"
SUMS = "database.sums"

PAGE_BYTES = 1024
"""The page size of a new database. A commit writes each changed page whole, and a run changes a few bytes in each of
about 25 pages. A database that was created by 0.2.0 or earlier keeps its pages of 4 KiB."""

STATEMENTS_CACHED = 128
"""Size of the prepared statement cache: enough for about ten tables, with a few batch sizes each."""

WRITER_CACHE_KIB = 8192
"""Page cache size of the writing connection. The largest transaction fits into it."""


class Database:
    """The SQLite database in a data directory, usable between `open` and `close`.

    The `writer` connection belongs to the thread in writer.py. `reader` belongs to the event loop's thread, for short
    indexed queries.
    """

    def __init__(self, data_dir: Path) -> None:
        self.path = data_dir / DATABASE
        self.sums = PageSums(data_dir / SUMS)
        self.index = WalIndex(data_dir / SHM)
        self._wal = data_dir / WAL
        self._close: weakref.finalize[..., Database] | None = None
        self.writer: sqlite3.Connection
        self.reader: sqlite3.Connection

    def create(self) -> None:
        """Atomically create an empty database with the current schema. Raises OSError, sqlite3.Error."""
        beside = self.path.with_name(DATABASE + ".new")
        create_empty(beside, self.sums)
        rename_durably(beside, self.path)

    def open(self) -> None:
        """Open both connections.

        The caller must have checked the files first (inspection.py). Raises DamagedStore, StartRefused.
        """
        with translated(self.path):
            self.sums.open()
            # The reader is opened first and always closed last, even after an exception. The last connection to close
            # would checkpoint without updating the page checksums, but a read-only connection cannot.
            self.reader = read_only(self.path)
            self.reader.execute("SELECT count(*) FROM sqlite_master").fetchone()
            self.writer = _writing(self.path)
            self._close = weakref.finalize(self, _close_all, self.writer, self.reader, self.index)
            self.index.open()

    def reach(self) -> WalPosition:
        """Return the position of the last commit in the WAL. Only for the writer thread. Raises ValueError."""
        return self.index.reach()

    def checkpoint(self) -> bool:
        """Save the page checksums, then copy the committed pages from the WAL into the database file.

        Returns True if all pages were copied, so that the next write restarts the WAL, and False if a reader blocked
        the checkpoint. Raises OSError, sqlite3.Error.
        """
        reach = self.reach()
        self.sums.record(images(self._wal, reach.frames), reach)
        self.sums.save()
        busy, frames, copied = self.writer.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
        return not busy and frames == copied

    def truncate_wal(self) -> bool:
        """Shrink the WAL file, so that it no longer contains old data. Returns False if a reader prevented that.

        Call this after a complete checkpoint. It makes a dummy write, which SQLite puts at the beginning of the WAL. A
        temporary size limit makes SQLite cut off the rest of the file. Raises sqlite3.Error, ValueError.
        """
        self.writer.execute("PRAGMA journal_size_limit = 0")
        try:
            self.writer.execute(f"PRAGMA user_version = {VERSION}")  # writes one page, unchanged
        finally:
            self.writer.execute("PRAGMA journal_size_limit = -1")
        return self.reach().frames == 1

    def close(self) -> None:
        """Close both connections without a checkpoint. Idempotent."""
        if self._close is not None:
            self._close()


def create_empty(path: Path, sums: PageSums) -> None:
    """Create an empty, synced database file with the current schema, and save its page checksums.

    Raises OSError, sqlite3.Error.
    """
    for leftover in (path, path.with_name(path.name + "-wal"), path.with_name(path.name + "-shm")):
        leftover.unlink(missing_ok=True)
    write_new(path, b"")
    connection = sqlite3.connect(path, isolation_level=None)
    try:
        connection.execute(f"PRAGMA page_size = {PAGE_BYTES}")
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("PRAGMA synchronous = FULL")
        connection.executescript(f"BEGIN; {schema()} PRAGMA user_version = {VERSION}; COMMIT;")
    finally:
        connection.close()  # the only connection, so SQLite checkpoints and removes the WAL
    settle(path, sums)


def settle(path: Path, sums: PageSums) -> None:
    """Compute and save the page checksums of a database that is not open. Raises OSError."""
    sums.record(pages_of(path, PAGE_BYTES), WalPosition())
    sums.save()


def read_only(path: Path) -> sqlite3.Connection:
    """Open a connection that can neither write nor checkpoint."""
    connection = sqlite3.connect(
        f"{path.absolute().as_uri()}?mode=ro", uri=True, isolation_level=None, check_same_thread=False
    )
    connection.execute("PRAGMA query_only = ON")
    return connection


@contextmanager
def translated(path: Path) -> Iterator[None]:
    """Convert SQLite and OS errors during startup into DamagedStore or StartRefused."""
    try:
        yield
    except sqlite3.OperationalError as error:
        raise StartRefused(describe_error(error, path)) from error
    except (sqlite3.DatabaseError, msgspec.MsgspecError, ValueError) as error:
        raise damaged(path, error) from error
    except OSError as error:
        raise StartRefused(describe_error(error, path)) from error


def _writing(path: Path) -> sqlite3.Connection:
    connection = sqlite3.connect(
        path, isolation_level=None, check_same_thread=False, cached_statements=STATEMENTS_CACHED
    )
    for pragma in (
        "synchronous = FULL",
        "wal_autocheckpoint = 0",
        "secure_delete = ON",  # the default of Debian's SQLite, but not of every build
        "cell_size_check = ON",
        "trusted_schema = OFF",
        f"cache_size = -{WRITER_CACHE_KIB}",
    ):
        connection.execute(f"PRAGMA {pragma}")
    connection.setconfig(sqlite3.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, True)
    return connection


def _close_all(writer: sqlite3.Connection, reader: sqlite3.Connection, index: WalIndex) -> None:
    writer.close()
    reader.close()
    index.close()  # last: see WalIndex
