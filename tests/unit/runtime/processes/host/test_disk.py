"""The free space of the data disk, and the warnings about it."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshcron.files import REPAIR_DISK
from meshcron.runtime.processes.host.disk import DataDisk

MIB = 2**20


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """A fake disk on which the file system reserves some space for root."""
    free = SimpleNamespace(f_frsize=MIB, f_bavail=100, f_bfree=200, f_files=50, f_favail=10, f_ffree=20, f_flag=0)
    monkeypatch.setattr(os, "statvfs", lambda _directory: free)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    return free


def test_a_filling_disk_is_reported_as_almost_full_and_then_full(disk: SimpleNamespace) -> None:
    """The space that is reserved for root counts as free only for root."""
    data = DataDisk(Path("/data"))
    assert (data.is_full(), str(data.warning())) == (False, "")
    disk.f_bavail = 8
    assert (data.is_full(), str(data.warning())) == (
        False,
        "the disk of /data is almost full (8.0 MiB are free): free some space",
    )
    disk.f_bavail = 0
    assert (data.is_full(), str(data.warning())) == (True, "the disk of /data is full: free some space")
    assert not data.is_full(uid=0)


def test_a_disk_with_no_free_inodes_counts_as_full(disk: SimpleNamespace) -> None:
    """Every file needs an inode. Millions of small files can use them all up, so that no file can be created although
    the disk has free space."""
    disk.f_favail = 0
    assert DataDisk(Path("/data")).is_full()
    disk.f_files = 0  # btrfs counts none
    assert not DataDisk(Path("/data")).is_full()


def test_the_warning_names_inodes_only_if_the_disk_has_free_space(disk: SimpleNamespace) -> None:
    """XFS and ZFS have no free inodes once their space is used up."""
    disk.f_favail = 0
    assert (
        str(DataDisk(Path("/data")).warning()) == "the disk of /data is full: it has no free inodes; delete some files"
    )
    disk.f_bavail = 0
    assert str(DataDisk(Path("/data")).warning()) == "the disk of /data is full: free some space"


def test_a_disk_whose_free_space_cannot_be_read_does_not_count_as_full(tmp_path: Path) -> None:
    """An error from `statvfs` gives its own warning, which tells the operator to check the disk."""
    data = DataDisk(tmp_path / "missing")
    assert not data.is_full()
    assert "(No such file or directory): check the disk" in str(data.warning())


def test_a_disk_that_is_both_read_only_and_full_is_reported_as_read_only(disk: SimpleNamespace) -> None:
    """Deleting files does not help on a read-only disk."""
    disk.f_flag, disk.f_bavail = os.ST_RDONLY, 0
    assert str(DataDisk(Path("/data")).warning()) == f"the disk of /data is read-only. Try: {REPAIR_DISK}"
