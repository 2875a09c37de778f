"""An error about a full disk names the file system, and says whether it lacks inodes."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshcron.runtime.processes.launch import why_not
from meshcron.runtime.processes.secrets import RUN, FilesRootFull, write_files
from meshcron.store.errors import describe_error

NO_SPACE = "No space left on device"
NO_INODES = "is full: it has no free inodes; delete some files"


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """A fake disk with free inodes and no free space. Only its top directories exist."""
    free = SimpleNamespace(f_frsize=4096, f_bavail=0, f_files=500, f_favail=100)

    def statvfs(path: Path) -> SimpleNamespace:
        if len(path.parts) > 2:
            raise FileNotFoundError
        return free

    monkeypatch.setattr(os, "statvfs", statvfs)
    return free


@pytest.mark.parametrize(
    ("error", "name"),
    [
        (OSError(errno.ENOSPC, NO_SPACE, "/data/executions/output"), "the disk of the agent's data directory"),
        (FilesRootFull(errno.ENOSPC, NO_SPACE, RUN), "/run, which holds scripts and secret files,"),
        (FilesRootFull(errno.ENOSPC, NO_SPACE, "/dev/shm"), "/dev/shm, which holds scripts and secret files,"),
    ],
)
def test_a_failed_start_names_what_has_run_out(disk: SimpleNamespace, error: OSError, name: str) -> None:
    start = f"cannot be started: {NO_SPACE}: {error.filename}"
    assert why_not(error) == f"{start} ({name} is full; make room)"
    disk.f_bavail, disk.f_favail = 1000, 1  # the clean-up has freed the execution's directory
    assert why_not(error) == f"{start} ({name} {NO_INODES})"
    disk.f_files = 0  # btrfs counts none
    assert why_not(error) == f"{start} ({name} is full; make room)"


def test_a_failed_write_of_a_secret_file_names_its_root(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The error of the write itself names no file."""
    real_open = os.open
    monkeypatch.setattr(os, "open", lambda *_: real_open("/dev/full", os.O_WRONLY))
    with pytest.raises(FilesRootFull) as raised:
        write_files({f"{tmp_path}/meshcron-1/KEY": b"secret"}, os.geteuid(), None)
    monkeypatch.undo()
    assert (raised.value.errno, raised.value.filename) == (errno.ENOSPC, str(tmp_path))


def test_an_agent_that_cannot_create_a_file_names_inodes(disk: SimpleNamespace) -> None:
    disk.f_bavail, disk.f_favail = 1000, 0
    error = OSError(errno.ENOSPC, NO_SPACE, "/data/agent.json")
    assert describe_error(error, Path("/data")) == f"/data/agent.json: {NO_SPACE}; its disk {NO_INODES}"
