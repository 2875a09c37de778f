"""Which start of an agent is its first since the machine booted."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshcron.runtime.processes.host import boot
from meshcron.runtime.processes.host.boot import BOOT_FILE, first_start, this_boot
from meshcron.runtime.processes.host.table import ProcessStat


def test_the_agent_restarts_and_the_machine_does_not(tmp_path: Path) -> None:
    """The second and third start name the first one. After a reboot the fourth is the first again."""
    assert [first_start(tmp_path, "n", start, "monday") for start in (7, 8, 9)] == [7, 7, 7]
    assert [first_start(tmp_path, "n", start, "tuesday") for start in (10, 11)] == [10, 10]


def test_an_agent_that_begins_anew_counts_its_own_starts(tmp_path: Path) -> None:
    """A new node id begins at start 1, and what an earlier one wrote down is not its own."""
    first_start(tmp_path, "old", 7, "monday")
    assert first_start(tmp_path, "new", 1, "monday") == 1


@pytest.mark.parametrize("content", [b"", b"{}", b"\xff\xfe", b'{"boot":"monday","node_id":"n","start":99}\n'])
def test_a_garbled_file_counts_for_nothing(tmp_path: Path, content: bytes) -> None:
    """Each start is then the first one, once."""
    (tmp_path / BOOT_FILE).write_bytes(content)
    assert [first_start(tmp_path, "n", start, "monday") for start in (7, 8)] == [7, 7]


def test_without_a_boot_id_each_start_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A sandbox without /proc/sys: a job too many is better than none."""
    monkeypatch.setattr(boot, "BOOT_ID", tmp_path / "missing")
    assert this_boot() == ""
    assert [first_start(tmp_path, "n", start, this_boot()) for start in (7, 8)] == [7, 8]


def test_a_folder_that_cannot_be_written_stops_nothing(tmp_path: Path) -> None:
    """The agent starts all the same."""
    assert first_start(tmp_path / "missing", "n", 7, "monday") == 7


def test_a_container_boots_with_its_process_1(monkeypatch: pytest.MonkeyPatch) -> None:
    """The machine runs on, the container is restarted: its process 1 is another one."""

    def container(start: int) -> str:
        monkeypatch.setattr(boot, "process_stat", lambda pid: ProcessStat(pid, "S", 0, 1, start))
        return this_boot()

    assert container(500) == container(500) != container(90_000)
