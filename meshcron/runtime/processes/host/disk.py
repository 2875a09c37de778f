"""Checks whether the disk of the data directory is writable, and has space for the outputs of jobs."""

from __future__ import annotations

import os
from pathlib import Path

from meshcron.errors import Diagnostic
from meshcron.files import NO_INODES, REPAIR_DISK, is_read_only, lacks_inodes

FULL_BYTES = 256 * 1024
"""With less free space a disk counts as full, because file systems need some blocks for themselves."""

LOW_BYTES = 16 * 1024 * 1024
"""With less free space the operator is warned. An agent that has released its reserve is below this threshold."""


class DataDisk:
    """Checks the free space on the disk of a data directory.

    Nothing is cached, because a check takes only microseconds.
    """

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir

    def is_full(self, uid: int | None = None) -> bool:
        """Whether the disk is full for `uid` (default: this process). Other disk errors do not count as full."""
        try:
            return self._free_bytes(uid) < FULL_BYTES
        except OSError:
            return False

    def is_read_only(self) -> bool:
        """Whether the disk refuses all writes, as after an error of its file system."""
        return is_read_only(self._data_dir)

    def warning(self) -> Diagnostic:
        """Return a warning about low disk space or a disk error."""
        try:
            free = self._free_bytes(None)
        except OSError as error:
            return Diagnostic(f"cannot access the disk of {self._data_dir} ({error.strerror}): check the disk")
        if self.is_read_only():
            return Diagnostic(f"the disk of {self._data_dir} is read-only", REPAIR_DISK)
        if free >= LOW_BYTES:
            return Diagnostic()
        if free == 0 and lacks_inodes(self._data_dir):
            return Diagnostic(f"the disk of {self._data_dir} is full: {NO_INODES}")
        left = "full" if free < FULL_BYTES else f"almost full ({free / 2**20:.1f} MiB are free)"
        return Diagnostic(f"the disk of {self._data_dir} is {left}: free some space")

    def _free_bytes(self, uid: int | None) -> int:
        """Return the free bytes available to `uid`, or 0 if no inode is left. Raises OSError.

        Some file systems reserve a part for root.
        """
        disk = os.statvfs(self._data_dir)
        as_root = (os.geteuid() if uid is None else uid) == 0
        blocks, inodes = (disk.f_bfree, disk.f_ffree) if as_root else (disk.f_bavail, disk.f_favail)
        return 0 if disk.f_files and not inodes else blocks * disk.f_frsize
