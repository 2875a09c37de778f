"""The operations of `meshcron uninstall` on the data directory of a stopped agent."""

from __future__ import annotations

import shutil
from contextlib import closing, suppress
from pathlib import Path

from meshcron.runtime.recovery import quarantine
from meshcron.store.files.directory import NODE_FILE, DataDirectory, machine_id


def set_aside(path: Path) -> Path:
    """Quarantine the database of a removed member, so that the next start joins as a new member. Returns its new path.

    Raises StartRefused and OSError.
    """
    with closing(DataDirectory(path, machine_id())) as directory:
        directory.lock()
        target = quarantine.begin(path, directory.node_id, "this machine left its cluster when it was uninstalled")
    quarantine.finish(path)
    return target


def delete(path: Path) -> None:
    """Delete a data directory. Raises StartRefused if it is in use or is not a data directory, and OSError."""
    with closing(DataDirectory(path, machine_id())) as directory:
        directory.lock()
        # Delete node.json last: without it, an interrupted deletion would leave an unrecognizable directory.
        for entry in sorted(path.iterdir(), key=lambda entry: entry.name == NODE_FILE):
            if entry.is_symlink() or not entry.is_dir():
                entry.unlink()
            elif entry.name != "lost+found":
                shutil.rmtree(entry)
    with suppress(OSError):  # a mount point or a symbolic link stays
        path.rmdir()
