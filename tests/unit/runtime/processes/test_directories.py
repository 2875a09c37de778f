"""One folder for each execution, used again without a trace."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from meshcron.runtime.processes.directories import SPARES_MAX, USES_MAX, ExecutionDirectories

UID = os.geteuid()


@pytest.fixture
def folders(tmp_path: Path) -> ExecutionDirectories:
    made = ExecutionDirectories(tmp_path / "executions")
    made.start()
    return made


def inode(folders: ExecutionDirectories, execution_id: str) -> int:
    return Path(folders.path(execution_id)).stat().st_ino


def take(folders: ExecutionDirectories, execution_id: str, output: str = "") -> None:
    folder = Path(folders.take(execution_id))
    (folder / "output").write_text(output)
    (folder / "status").touch()


def names(folders: ExecutionDirectories) -> set[str]:
    return {path.name for path in Path(folders.prefix).iterdir()}


def test_a_folder_is_taken_once(folders: ExecutionDirectories) -> None:
    """P1: whoever had a folder, and be it empty by now, may have run; also when a spare one lies ready."""
    take(folders, "a", "before")
    take(folders, "b")
    folders.retire("b", empty=True, reusable=True)
    with pytest.raises(FileExistsError):
        folders.take("a")
    with pytest.raises(FileExistsError):
        folders.take("a")
    assert (Path(folders.path("a")) / "output").read_text() == "before"


def test_a_retired_folder_serves_again(folders: ExecutionDirectories) -> None:
    """The same folder and files under the next name: nothing made, nothing removed."""
    take(folders, "a")
    before = inode(folders, "a")
    folders.retire("a", empty=True, reusable=True)
    folders.take("b")
    assert inode(folders, "b") == before
    assert names(folders) == {"b"}
    assert (Path(folders.path("b")) / "output").exists()


def test_an_output_that_may_not_serve_again_is_removed(folders: ExecutionDirectories) -> None:
    """Somebody may still hold it, or it is another user's."""
    take(folders, "a")
    folders.retire("a", empty=True, reusable=False)
    folders.take("b")
    assert not (Path(folders.path("b")) / "output").exists()


def test_an_output_outlives_its_folder(folders: ExecutionDirectories) -> None:
    """It moves to where outputs are kept; the folder serves again without it."""
    take(folders, "a", "hello")
    folders.retire("a", empty=False, reusable=True)
    folders.take("b")
    kept = folders.output("a")
    assert kept
    assert kept.read_text() == "hello"
    assert not (Path(folders.path("b")) / "output").exists()
    folders.drop("a")
    assert folders.output("a") is None


def test_an_output_of_another_user_is_not_reused(
    folders: ExecutionDirectories, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Release 0.2.0 gave each output to the job's user. Neither a spare nor a pruned file of that kind is reused."""
    for name in ("spare", "kept"):
        take(folders, name, "hello")
        folders.retire(name, empty=False, reusable=False)
    folders.drop("spare")
    monkeypatch.setattr(os, "geteuid", lambda: UID + 1)
    later = ExecutionDirectories(tmp_path / "executions")
    later.start()
    later.drop("kept")
    assert list((tmp_path / "executions").glob("[ks]*/*")) == []


def test_a_dropped_output_serves_again(folders: ExecutionDirectories, tmp_path: Path) -> None:
    """Pruned outputs are emptied, not removed, and serve the next executions: of a later session, too."""
    for name in ("a", "b"):
        take(folders, name, "hello")
    for name in ("a", "b"):
        folders.retire(name, empty=False, reusable=True)
        folders.drop(name)
        assert folders.output(name) is None
    folders.take("c")
    assert (Path(folders.path("c")) / "output").read_text() == ""
    later = ExecutionDirectories(tmp_path / "executions")
    later.start()
    later.take("d")
    assert (Path(later.path("d")) / "output").read_text() == ""
    later.take("e")
    assert not (Path(later.path("e")) / "output").exists()


def test_an_output_still_written_is_removed(folders: ExecutionDirectories) -> None:
    """What a daemon goes on to say after the record was pruned is in nobody else's output."""
    take(folders, "a", "hello")
    folders.retire("a", empty=False, reusable=False)
    kept = folders.output("a")
    assert kept
    with kept.open("a"):
        folders.drop("a")
    folders.take("b")
    assert not (Path(folders.path("b")) / "output").exists()


def test_a_spare_that_vanished_is_no_harm(folders: ExecutionDirectories) -> None:
    """Somebody tidied up the data directory: a new folder is made."""
    take(folders, "a")
    folders.retire("a", empty=True, reusable=True)
    (Path(folders.path("a")) / "output").unlink()
    (Path(folders.path("a")) / "status").unlink()
    Path(folders.path("a")).rmdir()
    folders.take("b")
    assert names(folders) == {"b"}


def test_where_outputs_are_kept_is_made_again(folders: ExecutionDirectories, tmp_path: Path) -> None:
    """Somebody removed kept/: the output is kept all the same, and is in no other execution's folder."""
    take(folders, "a", "of a")
    (tmp_path / "executions" / "kept").rmdir()
    folders.retire("a", empty=False, reusable=True)
    folders.take("b")
    assert not (Path(folders.path("b")) / "output").exists()
    kept = folders.output("a")
    assert kept
    assert kept.read_text() == "of a"
    assert (tmp_path / "executions" / "kept").stat().st_mode & 0o777 == 0o700


def test_where_spares_are_kept_is_made_again(folders: ExecutionDirectories, tmp_path: Path) -> None:
    """Somebody removed spare/: a pruned output goes all the same."""
    take(folders, "a", "of a")
    folders.retire("a", empty=False, reusable=True)
    (tmp_path / "executions" / "spare").rmdir()
    folders.drop("a")
    assert folders.output("a") is None
    folders.take("b")
    assert (Path(folders.path("b")) / "output").read_text() == ""


def test_an_output_that_cannot_be_kept_stays_with_its_folder(folders: ExecutionDirectories, tmp_path: Path) -> None:
    """Something else is in the place of kept/: nobody else gets the folder, and it goes with its record."""
    take(folders, "a", "of a")
    (tmp_path / "executions" / "kept").rmdir()
    (tmp_path / "executions" / "kept").touch()
    folders.retire("a", empty=False, reusable=True)
    folders.take("b")
    assert not (Path(folders.path("b")) / "output").exists()
    found = folders.output("a")
    assert found
    assert found.read_text() == "of a"
    folders.drop("a")
    assert names(folders) == {"b"}


def test_all_folders_are_made_again(folders: ExecutionDirectories, tmp_path: Path) -> None:
    """Somebody removed all of them, with what ran: the next executions have theirs."""
    for name in ("runs", "spare"):
        take(folders, name)
    folders.retire("spare", empty=True, reusable=True)
    shutil.rmtree(tmp_path / "executions")
    folders.retire("runs", empty=False, reusable=True)
    for name in ("a", "b", "c"):
        take(folders, name, "hello")
    folders.retire("a", empty=False, reusable=True)
    kept = folders.output("a")
    assert kept
    assert kept.read_text() == "hello"


def test_a_dropped_spare_is_gone(folders: ExecutionDirectories) -> None:
    """The record of a retired execution is pruned: its folder is not handed out any more."""
    take(folders, "a")
    folders.retire("a", empty=True, reusable=True)
    folders.drop("a")
    assert names(folders) == set()
    folders.take("b")
    assert names(folders) == {"b"}


def test_remains_are_what_executions_left(folders: ExecutionDirectories, tmp_path: Path) -> None:
    """Kept outputs, and the folders of what runs or was left by an earlier session; no spares."""
    take(folders, "kept", "hello")
    folders.retire("kept", empty=False, reusable=True)
    for name in ("runs", "spare"):
        take(folders, name, "hello" if name == "runs" else "")
    folders.retire("spare", empty=True, reusable=True)
    os.utime(Path(folders.path("runs")) / "output", ns=(0, 7_000_000))
    found = {remains.execution_id: remains for remains in folders.remains()}
    assert set(found) == {"kept", "runs"}
    assert (found["kept"].has_directory, found["runs"].has_directory) == (False, True)
    assert found["runs"].wall_us == 7000
    assert 0 < found["runs"].bytes <= 64 * 1024
    later = ExecutionDirectories(tmp_path / "executions")
    later.start()
    assert {remains.execution_id for remains in later.remains()} == {"kept", "runs", "spare"}


def test_remains_may_be_taken_slowly(folders: ExecutionDirectories) -> None:
    """Meanwhile others come and go, which is no error."""
    for name in ("a", "b", "c"):
        take(folders, name, "hello")
        folders.retire(name, empty=False, reusable=True)
    walk = folders.remains()
    first = next(walk).execution_id
    for name in {"a", "b", "c"} - {first}:
        folders.drop(name)
    take(folders, "d", "hello")
    assert {remains.execution_id for remains in walk} <= {"a", "b", "c", "d"}


def test_a_hole_takes_nothing(folders: ExecutionDirectories) -> None:
    """An output counts by what it takes of the disk, not by its length."""
    take(folders, "a", "hello")
    os.truncate(Path(folders.path("a")) / "output", 10_000_000)
    assert [remains.bytes < 1_000_000 for remains in folders.remains()] == [True]


def test_spares_are_bounded(folders: ExecutionDirectories) -> None:
    """After a burst, so many are kept and no more."""
    ids = [f"e{number}" for number in range(SPARES_MAX + 5)]
    for execution_id in ids:
        folders.take(execution_id)
    for execution_id in ids:
        folders.retire(execution_id, empty=True, reusable=True)
    assert len(names(folders)) == SPARES_MAX


def test_a_folder_wears_out(folders: ExecutionDirectories) -> None:
    """Its status file grows by a line for each execution, so it is removed at last."""
    take(folders, "e0")
    before = inode(folders, "e0")
    for number in range(USES_MAX):
        assert inode(folders, f"e{number}") == before
        folders.retire(f"e{number}", empty=True, reusable=True)
        if number + 1 < USES_MAX:
            folders.take(f"e{number + 1}")
    assert names(folders) == set()


@pytest.mark.parametrize("execution_id", ["", ".", "..", "../x", "a/b", "/etc", "a\n", "a\0", "-rf", "x" * 200])
def test_an_id_is_a_plain_name(folders: ExecutionDirectories, execution_id: str) -> None:
    """Nothing outside its own folder is ever named by an id (fault 42)."""
    with pytest.raises(ValueError, match="not an execution id"):
        folders.take(execution_id)
    assert folders.output(execution_id) is None
    folders.drop(execution_id)
