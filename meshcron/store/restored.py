"""Builds a new database from the rows of a backup."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

from meshcron.formats.rows import MetaRow, Row
from meshcron.store.batch import fold
from meshcron.store.database import DATABASE, SUMS, WRITER_CACHE_KIB, create_empty, settle
from meshcron.store.files.hard_state import HardStateFile
from meshcron.store.files.page_sums import PageSums
from meshcron.store.log import LogBase, write_base
from meshcron.store.statements import write_rows
from meshcron.store.store import HARD_STATE

FILES = (DATABASE, SUMS, HARD_STATE)
"""The files that `build` creates."""

ERRORS = (OSError, sqlite3.Error)
"""The exceptions that `build` raises."""


def build(directory: Path, groups: Iterable[Iterable[Row]], applied: LogBase) -> None:
    """Create a new database in `directory` from the rows of a backup, and sync it to disk.

    `applied` is the last log entry that the backup includes; the new, empty log begins after it. No journal is used, so
    the files are unusable after an error. Raises one of ERRORS.
    """
    path = directory / DATABASE
    create_empty(path, PageSums(directory / SUMS))
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        pragmas = ("journal_mode = OFF", "synchronous = OFF", "secure_delete = ON", f"cache_size = -{WRITER_CACHE_KIB}")
        for pragma in pragmas:
            connection.execute(f"PRAGMA {pragma}")
        connection.execute("BEGIN")
        for rows in groups:
            for batch in fold(rows):
                write_rows(connection, batch)
        for batch in fold([MetaRow("applied", f"{applied.index} {applied.term} {applied.crc}")]):
            write_rows(connection, batch)
        write_base(connection, applied)
        connection.execute("COMMIT")
        connection.execute("PRAGMA journal_mode = WAL")
    with path.open("rb") as file:
        os.fsync(file.fileno())
    settle(path, PageSums(directory / SUMS))
    with closing(HardStateFile(directory / HARD_STATE)) as hard_state:
        hard_state.create()
