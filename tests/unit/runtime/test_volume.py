"""When a data directory waits for its volume."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from meshcron.cli.base.failures import Failure
from meshcron.cli.base.local import ConnectionOptions, find
from meshcron.runtime import volume
from meshcron.runtime.volume import missing_volume, record_volume


class System:
    """The mounts, fstab and record of a machine with the volume `my disk`."""

    def __init__(self, root: Path) -> None:
        self.disk, self.fstab, self.record = root / "my disk", root / "fstab", root / "etc/volumes.json"
        self.data = self.disk / "meshcron"
        self.mounts = {"/": "ext4"}

    def start(self, data: Path | None = None) -> None:
        """An agent runs while the volume is mounted. Then the machine boots without it."""
        self.mounts[str(self.disk)] = "ext4"
        record_volume(data or self.data, "ours")
        del self.mounts[str(self.disk)]

    def put_identity(self, node_id: str) -> None:
        self.data.mkdir(parents=True, exist_ok=True)
        (self.data / "node.json").write_text(json.dumps({"identity": {"node_id": node_id}}))


@pytest.fixture
def system(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> System:
    made = System(tmp_path)
    monkeypatch.setattr(volume, "FSTAB", made.fstab)
    monkeypatch.setattr(volume, "record_file", lambda: made.record)
    monkeypatch.setattr(volume, "mount_types", lambda: made.mounts)
    return made


def test_the_agent_waits_until_the_volume_of_its_data_directory_is_mounted(system: System) -> None:
    """An earlier start recorded which volume holds the data directory. An `autofs` placeholder does not count as
    mounted. Once the volume is mounted, the agent may start even if the directory is empty."""
    assert str(missing_volume(system.data)) == ""
    system.start()
    why = (
        f"the data directory {system.data} is on the volume {system.disk}, which is not mounted. Try: mount it, and "
        f"the service continues by itself. If it is permanently gone, delete {system.record} to start without its data"
    )
    assert str(missing_volume(system.data)) == why
    system.mounts[str(system.disk)] = "autofs"
    assert str(missing_volume(system.data)) == why
    system.mounts[str(system.disk)] = "xfs"
    assert str(missing_volume(system.data)) == ""


def test_the_cli_error_names_the_unmounted_volume_of_the_data_directory(system: System, tmp_path: Path) -> None:
    """The configured data directory is on a volume that is not mounted. The command fails instead of using the default
    directory."""
    system.start()
    (tmp_path / "own.toml").write_text(f'data_dir = "{system.data}"')
    with pytest.raises(Failure) as raised:
        find(ConnectionOptions(None, None, None, {"MESHCRON_CONFIG": str(tmp_path / "own.toml")}))
    assert (str(raised.value), raised.value.exit_code) == (str(missing_volume(system.data)), 4)


def test_a_symlink_to_the_volume_also_waits_for_the_mount(system: System, tmp_path: Path) -> None:
    """The configured data directory is a symbolic link on the root file system, and points to a volume that is not
    mounted."""
    link = tmp_path / "link"
    link.symlink_to(system.data)
    system.start(link)
    assert f"is on the volume {system.disk}," in str(missing_volume(link))


def test_the_agent_ignores_the_data_of_another_node_while_its_volume_is_not_mounted(system: System) -> None:
    """The volume of the data directory is not mounted, but there is data at the same path, which an older version may
    have created. The agent uses that data only if it has the agent's own node ID. Otherwise it keeps waiting for the
    volume."""
    system.start()
    assert str(missing_volume(system.disk.with_name("other"))) == ""
    system.put_identity("created by mistake")
    assert str(missing_volume(system.data)) != ""
    system.put_identity("ours")
    assert str(missing_volume(system.data)) == ""
    record_volume(system.data, "ours")
    assert json.loads(system.record.read_text()) == {}


def test_no_volume_is_recorded_for_a_data_directory_on_the_root_file_system(system: System) -> None:
    """The root file system is always mounted, so most machines need no file that records the volume."""
    record_volume(system.data, "ours")
    assert not system.record.parent.exists()


@pytest.mark.parametrize("record", ["", "[]", '{"DATA": 1}', '{"DATA": {}}'])
def test_the_agent_waits_for_an_unmounted_data_volume_that_is_listed_in_fstab(system: System, record: str) -> None:
    """The agent has not recorded which volume holds its data directory, so it looks in `fstab`. If that file lists the
    volume and the volume is not mounted, the agent waits."""
    system.record.parent.mkdir()
    system.record.write_text(record.replace("DATA", str(system.data)))
    line = "LABEL=data\t" + str(system.disk).replace(" ", r"\040") + "/ ext4 nofail 0 2\n"
    others = f"#{line}\n/dev/sda1 / ext4\n/swap none swap sw\nLABEL=usb {system.disk.parent}/my ext4\nbroken\n"
    # Comments, swap and other volumes are ignored.
    system.fstab.write_text(others)
    assert str(missing_volume(system.data)) == ""
    system.fstab.write_text(others + line)
    assert str(missing_volume(system.data)).endswith(f"remove it from {system.fstab} to start without its data")
    # If the directory already has data, the agent does not wait.
    system.put_identity("any")
    assert str(missing_volume(system.data)) == ""
