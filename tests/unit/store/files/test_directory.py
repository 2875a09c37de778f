"""The data directory: its lock, its identity, and the detection of copies."""

from __future__ import annotations

import errno
import json
import mmap
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import pytest

from meshcron import systemd
from meshcron.errors import StartRefused, WrongConfiguration
from meshcron.store.files import directory
from meshcron.store.files.directory import DataDirectory, DirectoryPlace, Identity


def identity_factory(letter: str) -> Callable[[], Identity]:
    return lambda: Identity(node_id=letter * 32, public_key="p" * 40, secret_key="s" * 40, created_wall_us=1)


def no_new_identity() -> Identity:
    raise AssertionError("a second identity was drawn")


@pytest.fixture
def data(tmp_path: Path) -> Iterator[DataDirectory]:
    made = DataDirectory(tmp_path / "a" / "data", "machine-1")
    made.lock()
    yield made
    made.close()


def reopened(data: DataDirectory, machine_id: str = "machine-1") -> DataDirectory:
    data.close()
    again = DataDirectory(data.path, machine_id)
    again.lock()
    return again


def test_a_first_start_creates_a_private_directory_with_an_identity(data: DataDirectory) -> None:
    """The directory has mode 0700 and its files 0600, because it contains the secret key."""
    assert data.identity(identity_factory("a")) == identity_factory("a")()
    assert data.path.stat().st_mode & 0o777 == 0o700
    assert (data.path / "node.json").stat().st_mode & 0o777 == 0o600
    assert (data.path / "lock").stat().st_mode & 0o777 == 0o600


def test_the_identity_is_unchanged_when_the_directory_is_reopened(data: DataDirectory) -> None:
    data.identity(identity_factory("a"))
    again = reopened(data)
    assert again.identity(no_new_identity) == identity_factory("a")()
    again.close()


def test_a_second_agent_is_refused_with_the_pid_of_the_lock_holder(data: DataDirectory) -> None:
    code = (
        "import sys; from pathlib import Path; from meshcron.store.files.directory import DataDirectory\n"
        "DataDirectory(Path(sys.argv[1]), '').lock()"
    )
    done = subprocess.run([sys.executable, "-c", code, data.path], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert f"in use by another agent (pid {os.getpid()})" in done.stderr


def test_a_released_directory_can_be_locked_again(data: DataDirectory) -> None:
    """The kernel holds the lock, so the leftover lock file does not block the next agent."""
    data.close()
    other = DataDirectory(data.path, "machine-1")
    other.lock()
    with pytest.raises(StartRefused, match="in use"):
        data.lock()
    other.close()


def test_a_directory_with_foreign_files_is_refused_and_left_unchanged(tmp_path: Path) -> None:
    """This protects against a mistake such as `--data-dir /home/me`."""
    (tmp_path / "photo.jpg").write_bytes(b"x")
    with pytest.raises(StartRefused, match=r"neither empty nor a data directory.*photo\.jpg"):
        DataDirectory(tmp_path, "m").lock()
    assert [entry.name for entry in tmp_path.iterdir()] == ["photo.jpg"]


def test_a_data_directory_that_contains_only_a_cluster_key_is_accepted_as_new(tmp_path: Path) -> None:
    """The directory in this test also contains `lost+found`, as the root of a dedicated file system does. Neither file
    prevents the agent's first start."""
    (tmp_path / "cluster.key").write_text("mk1-")
    (tmp_path / "lost+found").mkdir()
    data = DataDirectory(tmp_path, "m")
    data.lock()
    assert data.identity(identity_factory("a")) == identity_factory("a")()
    data.close()


def test_a_path_that_is_a_file_or_below_a_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    for path in (tmp_path / "file", tmp_path / "file" / "below"):
        with pytest.raises(StartRefused, match="cannot be used"):
            DataDirectory(path, "m").lock()


def test_a_copied_directory_is_refused_with_the_remedy(data: DataDirectory, tmp_path: Path) -> None:
    """Two agents with one identity would break the cluster."""
    data.identity(identity_factory("a"))
    before = (data.path / "node.json").read_bytes()
    shutil.copytree(data.path, tmp_path / "copy")
    copy = DataDirectory(tmp_path / "copy", "machine-1")
    copy.lock()
    with pytest.raises(StartRefused, match=r"copied or moved.*meshcron up --adopt-data-dir"):
        copy.identity(no_new_identity)
    assert (tmp_path / "copy" / "node.json").read_bytes() == before
    copy.close()


def test_a_directory_from_another_machine_is_refused(data: DataDirectory) -> None:
    """The disk was moved to a machine with a different machine id."""
    data.identity(identity_factory("a"))
    again = reopened(data, "machine-2")
    with pytest.raises(StartRefused, match="machine-id machine-1, but this is machine-2"):
        again.identity(no_new_identity)
    again.close()


def test_a_machine_without_a_machine_id_can_open_the_directory(data: DataDirectory) -> None:
    """Containers often have no machine id, so the check must work without one."""
    data.identity(identity_factory("a"))
    again = reopened(data, "")
    assert again.identity(no_new_identity) == identity_factory("a")()
    again.close()


def test_a_data_directory_is_not_mistaken_for_a_copy_if_its_disk_gets_a_new_device_number(
    data: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Device numbers can change at a reboot, for example when the disk `sda` becomes `sdb`."""
    data.identity(identity_factory("a"))
    there = data.path.stat()
    for device in (os.makedev(8, 17), os.makedev(259, 3), os.makedev(253, 1), 41):
        place = DirectoryPlace(machine_id="machine-1", st_dev=device, st_ino=there.st_ino)
        monkeypatch.setattr(data, "_place", lambda place=place: place)
        assert data.identity(no_new_identity) == identity_factory("a")()


def test_adopting_a_copied_data_directory_gives_the_agent_a_new_identity(data: DataDirectory) -> None:
    """A data directory is copied to another machine and adopted there, twice in a row. Each adoption keeps the previous
    `node.json` as a separate backup."""
    data.identity(identity_factory("a"))
    for n, (machine, letter) in enumerate((("machine-2", "b"), ("machine-3", "c")), start=1):
        data = reopened(data, machine)
        assert data.adopt(identity_factory(letter)).node_id == letter * 32
        assert json.loads((data.path / f"node.json.old-{n}").read_text())["identity"]["node_id"] == "ab"[n - 1] * 32
    data = reopened(data, "machine-3")
    assert data.identity(no_new_identity).node_id == "c" * 32
    data.close()


def test_node_json_remembers_that_the_agent_has_started_until_it_gets_a_new_identity(data: DataDirectory) -> None:
    """After an agent's first successful start, `node.json` has `started: true`. A new identity clears this flag."""
    data.identity(identity_factory("a"))
    first = json.loads((data.path / "node.json").read_bytes())
    assert not data.has_started()
    data.mark_started()
    assert data.has_started()
    assert data.identity(no_new_identity) == identity_factory("a")()
    # The checksum does not cover the flag, because a stored file may lack it.
    assert json.loads((data.path / "node.json").read_bytes()) == first | {"started": True}
    data.rename(identity_factory("b")())
    assert not data.has_started()


def test_the_adopt_data_dir_option_changes_nothing_if_the_directory_is_not_a_copy(data: DataDirectory) -> None:
    """The agent keeps its identity, so users can leave `--adopt-data-dir` in a systemd unit file."""
    data.identity(identity_factory("a"))
    data = reopened(data)
    assert data.adopt(no_new_identity) == identity_factory("a")()
    assert not list(data.path.glob("node.json.old*"))
    data.close()


@pytest.mark.parametrize(
    "garbled",
    [b"", b"{", b"null", b'{"format":1}', b'{"format":"x"}', b"\xff\xfe", b"{}", bytes(300)],
)
def test_a_garbled_node_json_is_refused_and_left_unchanged(data: DataDirectory, garbled: bytes) -> None:
    data.identity(identity_factory("a"))
    (data.path / "node.json").write_bytes(garbled)
    with pytest.raises(StartRefused, match=r"garbled.*Nothing was changed"):
        data.identity(no_new_identity)
    assert (data.path / "node.json").read_bytes() == garbled


def test_a_single_wrong_character_in_node_json_is_detected(data: DataDirectory) -> None:
    """A corrupted node id can still look valid, so the file has a checksum."""
    data.identity(identity_factory("a"))
    path = data.path / "node.json"
    whole = path.read_bytes()
    for place in range(len(whole)):
        if whole[place : place + 1] in b" \n":
            continue
        path.write_bytes(whole[:place] + bytes([whole[place] ^ 1]) + whole[place + 1 :])
        with pytest.raises(StartRefused):
            data.identity(no_new_identity)


def test_node_json_is_refused_and_left_unchanged_if_its_format_is_newer(data: DataDirectory) -> None:
    data.identity(identity_factory("a"))
    newer = msgspec.json.encode({"format": directory.FORMAT + 1, "secret": "elsewhere"})
    (data.path / "node.json").write_bytes(newer)
    with pytest.raises(StartRefused, match="by a newer meshcron"):
        data.identity(no_new_identity)
    assert (data.path / "node.json").read_bytes() == newer


def test_an_invalid_identity_is_refused_despite_a_valid_checksum(data: DataDirectory) -> None:
    data.identity(lambda: Identity(node_id="short", public_key="", secret_key="", created_wall_us=1))
    with pytest.raises(StartRefused):
        data.identity(no_new_identity)


def test_the_machine_id_is_read_from_the_system(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The id is empty if the file is missing or empty, or contains "uninitialized", as in an image that was never
    booted."""
    monkeypatch.setattr(directory, "MACHINE_ID", tmp_path / "machine-id")
    monkeypatch.setattr(directory, "MOUNTS", tmp_path / "mountinfo")
    device = tmp_path.stat().st_dev
    number = f"{os.major(device)}:{os.minor(device)}"
    (tmp_path / "mountinfo").write_text(
        f"22 28 0:21 / /proc rw - proc proc rw\n28 1 {number} / / rw - ext4 /dev/sda1 rw\n"
    )
    assert directory.machine_id() == ""
    for text, found in (("abc\n", "abc"), ("uninitialized\n", ""), ("", "")):
        (tmp_path / "machine-id").write_text(text)
        assert directory.machine_id() == found


def test_a_transient_machine_id_is_ignored(
    data: DataDirectory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If /etc is read-only, systemd generates a new id in memory at each boot, and mounts it over /etc/machine-id. The
    directory still opens, whichever id it has stored."""
    data.identity(identity_factory("a"))
    with tempfile.NamedTemporaryFile("w", dir="/dev/shm") as in_memory:
        in_memory.write("of this boot\n")
        in_memory.flush()
        (tmp_path / "machine-id").symlink_to(in_memory.name)
        monkeypatch.setattr(directory, "MACHINE_ID", tmp_path / "machine-id")
        assert directory.machine_id() == ""
        again = reopened(data, directory.machine_id())
        assert again.identity(no_new_identity) == identity_factory("a")()
        again.close()


def test_adopting_a_data_directory_that_is_marked_as_a_copy_changes_its_identity_only_once(data: DataDirectory) -> None:
    """A marker file records that other agents found this data directory to be a copy. The first start with
    `--adopt-data-dir` creates a new identity, and later starts keep it."""
    data.identity(identity_factory("a"))
    assert data.adopt(no_new_identity) == identity_factory("a")()
    (data.path / directory.COPY_FILE).touch()
    assert data.identity(no_new_identity) == identity_factory("a")()
    assert data.adopt(identity_factory("b")) == identity_factory("b")()
    assert data.adopt(no_new_identity) == identity_factory("b")()


def renumbered(data: DataDirectory) -> DataDirectory:
    """Give a directory another inode at the same path."""
    data.close()
    shutil.copytree(data.path.rename(tempfile.mkdtemp(dir=data.path.parent)), data.path)
    return DataDirectory(data.path, "machine-1")


@pytest.mark.parametrize(
    ("in_image", "steps"),
    [
        (False, "run `touch {}/adopt`, then `systemctl restart meshcron`"),
        (True, "run `docker compose run --rm --entrypoint touch meshcron {}/adopt`, then `docker restart meshcron`."),
    ],
)
def test_a_moved_directory_names_the_steps_and_prevents_a_restart_of_the_service(
    data: DataDirectory, monkeypatch: pytest.MonkeyPatch, in_image: bool, steps: str
) -> None:
    monkeypatch.setattr(systemd, "in_image", lambda: in_image)
    data.identity(identity_factory("a"))
    with pytest.raises(WrongConfiguration) as raised:
        renumbered(data).identity(no_new_identity)
    assert steps.format(data.path) in str(raised.value)


@pytest.mark.parametrize(
    ("before", "after", "is_copy"),
    [
        (("fuse.mergerfs", "/"), ("fuse.mergerfs", "/"), False),
        (("fuseblk", "/"), ("fuseblk", "/"), False),
        (("fuse.shfs", "/appdata/a"), ("fuse.shfs", "/appdata/b"), True),
        (("ext4", "/"), ("fuse.mergerfs", "/"), True),
        (("fuse.mergerfs", "/"), ("ext4", "/"), True),
    ],
)
def test_a_new_inode_is_no_copy_at_the_same_place_on_fuse(
    data: DataDirectory, monkeypatch: pytest.MonkeyPatch, before: tuple[str, str], after: tuple[str, str], is_copy: bool
) -> None:
    """An older version has created the directory, so the first start records the place. Reading a copy, as `recover`
    does, must not make it the original."""
    data.identity(identity_factory("a"))
    monkeypatch.setattr(directory, "_mount_of", lambda _: before)
    data.mark_started()
    monkeypatch.setattr(directory, "_mount_of", lambda _: after)
    again = renumbered(data)
    again.mark_started()
    elsewhere = DataDirectory(shutil.copytree(data.path, data.path.with_name("other")), "machine-1")
    assert (again.is_copy(), elsewhere.is_copy(), DataDirectory(data.path, "machine-2").is_copy()) == (
        is_copy,
        True,
        True,
    )


def test_a_file_system_without_shared_memory_mapping_is_named(
    data: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """tests/integration/agent/test_mergerfs.py has a real one."""

    def refuse(*_: int) -> None:
        raise OSError(errno.ENODEV, "No such device")

    data.check_file_system()
    monkeypatch.setattr(mmap, "mmap", refuse)
    data.path = Path("/proc")
    with pytest.raises(WrongConfiguration, match=r"its file system \(proc\) does not support .* on a local disk$"):
        data.check_file_system()
