"""Reserves disk space, so that an agent can still record its runs when the disk is full."""

from __future__ import annotations

import errno
import os
from pathlib import Path

from meshcron.files import PRIVATE_FILE_MODE

RESERVE_BYTES = 8 * 1024 * 1024
"""The size of the reserve: enough to record about ten thousand execution updates."""

ROOM_FACTOR = 4
"""The reserve is created only if this many times its size is free, so that it does not fill the disk itself."""


class Reserve:
    """A preallocated file that is deleted when the disk is full. `held` is True while the file exists."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.held = False

    def fill(self) -> bool:
        """Create the file if there is enough space, and return whether it exists.

        Raises OSError, except for a full disk.
        """
        self.held = self._path.exists() and self._path.stat().st_size == RESERVE_BYTES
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
