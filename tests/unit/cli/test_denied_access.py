"""A file in a directory that the user may not enter does not count as missing."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from meshcron import config, config_loader
from meshcron.cli.base.local import recorded
from meshcron.cli.doctor.machine import read_key
from meshcron.errors import StartRefused
from meshcron.net import keys
from meshcron.runtime import volume

NOBODY = 65534


@contextmanager
def locked_out(directory: Path) -> Iterator[None]:
    """Deny access to a directory. Root ignores the mode, so it acts as another user meanwhile."""
    user = os.geteuid()
    directory.chmod(0)
    os.seteuid(user or NOBODY)
    try:
        yield
    finally:
        os.seteuid(user)
        directory.chmod(0o700)


@pytest.fixture(autouse=True)
def no_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keys, "SYSTEM_FILE", Path(os.devnull, "cluster.key"))
    monkeypatch.delenv(keys.VARIABLE, raising=False)


def test_an_unreachable_system_key_stops_the_agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the agent would generate a key, and start a cluster of its own."""
    monkeypatch.setattr(keys, "SYSTEM_FILE", tmp_path / "cluster.key")
    with locked_out(tmp_path), pytest.raises(StartRefused, match=r"cluster\.key: cannot be read \(Permission denied"):
        keys.find_key(None, Path(os.devnull), {})


def test_an_unreachable_configuration_is_not_ignored(tmp_path: Path) -> None:
    with locked_out(tmp_path), pytest.raises(StartRefused, match=r"cannot be read \(Permission denied"):
        config_loader.files_beside(tmp_path / "meshcron.toml")


def test_doctor_says_that_it_cannot_read_the_key_of_another_user(tmp_path: Path) -> None:
    record = recorded(tmp_path)
    with locked_out(tmp_path):
        _, finding = read_key(None, record)
    assert "the key file is not readable" in str(finding)


def test_the_directory_of_another_user_does_not_wait_for_a_mount(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(volume, "_fstab", lambda: [str(tmp_path)])
    monkeypatch.setattr(volume, "_records", dict)
    assert volume.missing_volume(tmp_path)
    with locked_out(tmp_path):
        assert not volume.missing_volume(tmp_path)


def test_key_show_without_sudo_does_not_advise_a_second_key(
    cli: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(config, "ROOT_DATA_DIR", tmp_path)
    monkeypatch.setattr(os, "geteuid", lambda: NOBODY)
    show = ("key", "show", "--data-dir", str(tmp_path / "own"))
    assert "generate one" in cli(*show).stderr
    (tmp_path / keys.FILE_NAME).touch()
    assert "run this with sudo" in cli(*show).stderr
