"""Quarantines a database by moving it into a subdirectory, so that the agent can join as a new member.

This happens if the cluster was dissolved or continues without the agent, or if the database is damaged or has lost
acknowledged data. The files are moved one by one. A plan file is written first, so that the next start can finish an
interrupted move.
"""

from __future__ import annotations

from datetime import UTC, datetime
from itertools import count
from pathlib import Path

import msgspec
import structlog
from msgspec import Struct

from meshcron.errors import StartRefused
from meshcron.files import LOCAL_FILE, PRIVATE_DIRECTORY_MODE, sync_directory
from meshcron.net.keys import FILE_NAME, ROTATED_FILE
from meshcron.runtime.credentials import ADMIN_FILE, new_identity, write_private
from meshcron.runtime.recovery import marker
from meshcron.runtime.recovery.voter_note import OTHERS_FILE
from meshcron.store.database import DATABASE
from meshcron.store.errors import words
from meshcron.store.files.directory import DataDirectory, machine_id
from meshcron.store.store import HARD_STATE

PLAN_FILE = "set-aside"
"""The plan file, which exists while the files are being moved.

It is finally moved in with them, to record the reason.
"""

KEY_FILES = frozenset({FILE_NAME, ROTATED_FILE})

log = structlog.get_logger("meshcron")


class Quarantine(Struct, frozen=True):
    """The content of PLAN_FILE."""

    why: str
    folder: str
    """The name of the quarantine subdirectory in the data directory."""
    node_id: str
    """The node ID to retire. The agent has voted under it, and must not do so again without the record of its votes."""


def begin(folder: Path, node_id: str, why: str) -> Path:
    """Durably write the plan to quarantine the database, and return the target directory. Raises OSError.

    `finish` carries out the plan, at the next start if necessary.
    """
    free = _free_name(folder)
    write_private(folder / PLAN_FILE, msgspec.json.encode(Quarantine(why, free, node_id)).decode() + "\n")
    return folder / free


def make_room(folder: Path, why: str) -> Path | None:
    """Quarantine the database and the cluster key immediately, for a restore. Returns their new directory, or None if
    there were no files.

    The caller must hold the lock and have retired the node ID. Raises OSError.
    """
    (folder / PLAN_FILE).unlink(missing_ok=True)
    marker.drop(folder)
    files = [file for file in sorted(folder.iterdir()) if _belongs_to_database(file) or file.name in KEY_FILES]
    if not files:
        return None
    aside = folder / _free_name(folder)
    _move(files, aside)
    write_private(aside / "why", msgspec.json.encode(Quarantine(why, aside.name, "")).decode() + "\n")
    return aside


def _free_name(folder: Path) -> str:
    stamp = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
    names = (f"{PLAN_FILE}-{stamp}" + (f"-{n}" if n else "") for n in count())
    return next(name for name in names if not (folder / name).exists())


def _belongs_to_database(file: Path) -> bool:
    return file.name.startswith(DATABASE) or file.name in {HARD_STATE, ADMIN_FILE, LOCAL_FILE, OTHERS_FILE}


def _move(files: list[Path], aside: Path) -> None:
    aside.mkdir(mode=PRIVATE_DIRECTORY_MODE, exist_ok=True)
    for file in files:
        file.rename(aside / file.name)
    sync_directory(aside)


def is_begun(folder: Path) -> bool:
    """Whether a quarantine is in progress, so that some files may be missing."""
    return (folder / PLAN_FILE).exists()


def finish(folder: Path, *, quiet: bool = False) -> None:
    """Carry out or resume a planned quarantine, if there is one.

    Raises StartRefused if the directory cannot be used.
    """
    directory = DataDirectory(folder, machine_id())
    try:
        if is_begun(folder):
            directory.lock()
            plan = msgspec.json.decode((folder / PLAN_FILE).read_bytes(), type=Quarantine)
            _finish(directory, plan)
            if not quiet:
                what = "the database was quarantined; this agent joins as a new member"
                log.warning(what, why=plan.why, folder=plan.folder)
    except (msgspec.MsgspecError, UnicodeDecodeError):
        raise StartRefused(f"{folder / PLAN_FILE} is corrupt: replace this data directory with an empty one") from None
    except OSError as error:
        raise StartRefused(words(error, folder)) from error
    finally:
        directory.close()


def _finish(directory: DataDirectory, plan: Quarantine) -> None:
    folder, aside = directory.path, directory.path / plan.folder
    if directory.node_id == plan.node_id:
        directory.rename(new_identity())
    _move([file for file in sorted(folder.iterdir()) if _belongs_to_database(file)], aside)
    marker.drop(folder)
    sync_directory(folder)
    (folder / PLAN_FILE).rename(aside / "why")  # last, so that an interrupted move is resumed
    sync_directory(folder)
