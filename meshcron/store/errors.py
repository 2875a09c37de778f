"""Error messages for damaged files and failed I/O. Each names the file and the remedy."""

from __future__ import annotations

import errno
import os
import sqlite3
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType

from meshcron.errors import DamagedStore
from meshcron.files import NO_INODES, REPAIR_DISK, is_read_only, lacks_inodes

SALVAGE_HINT = (
    "Nothing was changed. `meshcron recover --salvage` quarantines the damaged files and keeps what is intact."
)


def damaged(path: Path, what: object) -> DamagedStore:
    """Build the error for a file that is damaged, rolled back or missing."""
    return DamagedStore(f"{path}: {what}. {SALVAGE_HINT}")


def what_of(error: DamagedStore) -> str:
    """Return the message of a DamagedStore error without its final advice to run `meshcron recover --salvage`."""
    return str(error).removesuffix(f". {SALVAGE_HINT}")


_FREE_SPACE = "free some space on its disk"
_OTHER_DIRECTORY = "make it writable for this user, or choose another directory with --data-dir"
OTHER_FILE_SYSTEM = "put the data directory directly on a local disk"
_UNSUPPORTED = f"its file system cannot hold the database: {OTHER_FILE_SYSTEM}"

_BY_ERRNO: Mapping[int, str] = MappingProxyType(
    {
        errno.ENOSPC: _FREE_SPACE,
        errno.EDQUOT: _FREE_SPACE,
        errno.EFBIG: "raise this process's file size limit",
        errno.EMFILE: "raise this process's limit on open files",
        errno.EIO: "the disk is failing: check the system log",
        errno.EACCES: _OTHER_DIRECTORY,
        errno.EPERM: _OTHER_DIRECTORY,
        errno.EROFS: REPAIR_DISK,
        errno.ENOLCK: _UNSUPPORTED,
        errno.ENOSYS: _UNSUPPORTED,
        errno.EOPNOTSUPP: _UNSUPPORTED,
    }
)
_BY_SQLITE: Mapping[int, str] = MappingProxyType(
    {
        sqlite3.SQLITE_FULL: _FREE_SPACE,
        sqlite3.SQLITE_IOERR_SHMSIZE: _FREE_SPACE,
        sqlite3.SQLITE_IOERR: "the disk is failing or this process has reached a limit: check the system log",
        sqlite3.SQLITE_BUSY: "stop the other program that has it open",
        sqlite3.SQLITE_READONLY: _OTHER_DIRECTORY,
        sqlite3.SQLITE_CANTOPEN: _OTHER_DIRECTORY,
        sqlite3.SQLITE_PERM: _OTHER_DIRECTORY,
    }
)
_PRIMARY = 0xFF
"""The mask that extracts the primary result code from an extended SQLite error code."""


def describe_error(error: BaseException, place: Path) -> str:
    """Format an OS or SQLite error as `file: problem; remedy`. `place` is used if the error names no file."""
    if isinstance(error, OSError):
        remedy = _BY_ERRNO.get(error.errno or 0, "choose another directory with --data-dir")
        if error.errno == errno.ENOSPC and lacks_inodes(place):
            remedy = f"its disk is full: {NO_INODES}"
        return f"{error.filename or place}: {error.strerror or error}; {remedy}"
    directory = place if os.path.isdir(place) else place.parent  # noqa: PTH112 - never raises
    if isinstance(error, sqlite3.Error) and is_read_only(directory):  # SQLite does not name this cause
        return f"{place}: the file system is read-only; {REPAIR_DISK}"
    code = getattr(error, "sqlite_errorcode", None) or 0
    remedy = _BY_SQLITE.get(code) or _BY_SQLITE.get(code & _PRIMARY, "check the system log")
    return f"{place}: {error}; {remedy}"
