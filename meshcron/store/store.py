"""All persistent state of one agent. Each file is verified before the agent relies on it."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

from meshcron.files import PRIVATE_FILE_MODE, exists
from meshcron.formats.rows import BallotRow, Loaded
from meshcron.store.database import DATABASE, WAL, Database, translated
from meshcron.store.errors import damaged
from meshcron.store.files.directory import DataDirectory, Identity
from meshcron.store.files.hard_state import HardStateFile
from meshcron.store.files.wal import WalPosition, WalScan
from meshcron.store.inspection import inspect, rolled_back
from meshcron.store.log import LogBase, log_end, read_base
from meshcron.store.tables import Tables

HARD_STATE = "hard_state"
RESERVE = "reserve"


RESERVE_BYTES = 8 * 1024 * 1024
"""The size of the reserve: enough to record about ten thousand execution updates."""

ROOM_FACTOR = 4
"""The reserve is created only if this many times its size is free, so that it does not fill the disk itself."""


class Reserve:
    """A preallocated file that is deleted when the disk is full, so that database writes can continue.

    `held` is True while the file exists.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self.held = False

    def fill(self) -> bool:
        """Create the file if there is enough space, and return whether it exists.

        Raises OSError, except for a full disk.
        """
        self.held = exists(self._path) and self._path.stat().st_size == RESERVE_BYTES
        if not self.held and self._room():
            descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT, PRIVATE_FILE_MODE)
            try:
                os.posix_fallocate(descriptor, 0, RESERVE_BYTES)
                self.held = True
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                self._path.unlink()
            finally:
                os.close(descriptor)
        return self.held

    def release(self) -> bool:
        """Delete the file to free its space. Returns False if there was no file. Raises OSError."""
        if not self.held:
            return False
        self._path.unlink()
        self.held = False
        return True

    def _room(self) -> bool:
        disk = os.statvfs(self._path.parent)
        return disk.f_bavail * disk.f_frsize >= ROOM_FACTOR * RESERVE_BYTES


class Store:
    """The files in the data directory, between `open` and `close`. `open` loads them; writer.py performs all writes."""

    def __init__(self, path: Path, machine_id: str) -> None:
        self.directory = DataDirectory(path, machine_id)
        self.hard_state = HardStateFile(path / HARD_STATE)
        self.database = Database(path)
        self.reserve = Reserve(path / RESERVE)
        self.identity: Identity
        self.tables: Tables
        """The read queries, for use on the event loop's thread."""
        self.log_base = LogBase()
        """The last compacted log entry, which precedes `Loaded.log`."""
        self.log_end = LogBase()
        """The last entry of the log; writer.py keeps it up to date."""

    @property
    def start(self) -> int:
        """How many times this agent has started, including this time. `open` increments and saves the count."""
        return self.hard_state.state.start

    def open(self, make: Callable[[], Identity], *, adopt: bool = False) -> Loaded:
        """Lock the data directory, verify its files and load them.

        `make` creates an identity at the first start, or, with `adopt`, for a directory that was copied or moved here.

        Raises DamagedStore if the files are damaged or rolled back. Raises StartRefused if the directory is in use, not
        a data directory, from a newer version, copied or not accessible. After an error everything is closed, and only
        the lock file has changed.
        """
        return self._open(lambda: self.directory.adopt(make) if adopt else self.directory.identity(make))

    def open_copy(self) -> Loaded:
        """Like `open`, but for reading a directory that was copied or moved here. Its identity is not changed."""
        return self._open(self.directory.original_identity)

    def _open(self, identity: Callable[[], Identity]) -> Loaded:
        path = self.directory.path
        try:
            self.directory.lock()
            self.directory.check_file_system()
            self.directory.refuse_unfinished_restore()
            self.identity = identity()
            with translated(path / DATABASE):
                self._create_missing()
                self.hard_state.open()
                found = inspect(path, self.hard_state.state)
                self.database.open()
                loaded = self._load(found)
                self._begin(loaded.ballot)
                self.directory.mark_started()
                self.reserve.fill()
        except BaseException:
            self.close()
            raise
        return loaded

    def close(self) -> None:
        """Close all files and unlock the directory. Stop the writer first. Idempotent."""
        self.database.close()
        self.hard_state.close()
        self.directory.close()

    def _create_missing(self) -> None:
        """Create `hard_state` and the database at the first start, or after an interrupted first start.

        A first start creates `hard_state`, creates the database, counts the start in `hard_state`, and sets `started`
        in node.json, in this order. Once `started` is set, a missing file counts as damage. Creating it again would let
        a voter forget its vote, and vote twice in one term.
        """
        path = self.directory.path
        begun = self.directory.has_started() or exists(path / HARD_STATE) or exists(path / DATABASE)
        if not begun:
            self.hard_state.create()
        self.hard_state.open()
        if self.hard_state.state.start == 0 and not exists(path / DATABASE):
            self.database.create()

    def _load(self, found: WalScan) -> Loaded:
        path = self.directory.path
        if self.database.reach() != WalPosition(found.salts, found.frames) and found.frames:
            raise damaged(path / WAL, f"SQLite does not read the {found.frames} durable frames in this file")
        self.tables = Tables(self.database.reader)
        loaded = self.tables.load()
        self.log_base = read_base(self.database.reader)
        self.log_end = log_end(self.log_base, loaded.log)
        why = rolled_back(self.hard_state.state, loaded.ballot, self.log_end.index)
        if why:
            raise damaged(path / DATABASE, why)
        return loaded

    def _begin(self, ballot: BallotRow) -> None:
        """Count this start in `hard_state`, and record the database's current term, vote and position there.

        After a crash, the latest vote may be only in the database. It must be recorded too, because the agent will send
        that vote again.
        """
        reach = self.database.reach()
        recorded = replace(
            self.hard_state.state,
            start=self.hard_state.state.start + 1,
            term=ballot.term,
            voted_for=ballot.voted_for,
            last_index=self.log_end.index,
            wal_salts=reach.salts.hex(),
            wal_frames=reach.frames,
            settled=False,
        )
        self.hard_state.write_both(recorded)
