"""How a bundle is copied. tests/systemd/test_bundle.py installs real bundles."""

import hashlib
import shutil
import subprocess

import pytest

from meshcron.cli.base.failures import Failure
from meshcron.cli.base.screen import Screen
from meshcron.cli.machine import bundle, layout, uninstall


@pytest.fixture(autouse=True)
def machine(monkeypatch, tmp_path):
    monkeypatch.setattr(bundle, "HOME", tmp_path / "home")
    monkeypatch.setattr(bundle, "HOME_LINK", tmp_path / "etc/bundle")
    monkeypatch.setattr(bundle, "sync_file_system", lambda _: None)  # would wait for the files of all other tests
    monkeypatch.setattr(layout, "LINK", tmp_path / "link")
    monkeypatch.setattr(layout, "foreign_owner", lambda _: "")
    monkeypatch.setattr(layout, "from_package", lambda: False)


def unpacked(directory, python="exit 0"):
    """Create a bundle whose launcher contains the name of its directory."""
    files = {bundle.LAUNCHER: directory.name, bundle.PYTHON: f"#!/bin/sh\n{python}\n", "a b": "text"}
    files["share/meshcron/scripts/api"] = "#!/usr/bin/env bash\n"
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    sums = [f"{hashlib.sha256(text.encode()).hexdigest()}  {name}\n" for name, text in files.items()]
    (directory / bundle.SUMS).write_text("".join(sums))
    return directory


def install(source, prefix=None):
    return bundle.install(source, bundle.find_home(source, prefix))


def installed():
    """Return the name of the current bundle, and the names of all installed bundles."""
    copies = sorted((copy / bundle.LAUNCHER).read_text() for copy in bundle.HOME.glob("bundle-*"))
    return (bundle.HOME / "current/meshcron").read_text(), copies


def test_install_copies_only_the_files_in_the_checksum_list_and_makes_them_writable_only_by_root(tmp_path):
    source = unpacked(tmp_path / "one")
    (source / "a b").chmod(0o666)
    (source / "invitation.txt").touch()
    assert install(source) == [f"{bundle.HOME}/current/meshcron"]
    copy = (bundle.HOME / "current").resolve()
    modes = {path.name: path.stat().st_mode & 0o777 for path in (copy, *copy.rglob("*"))}
    executable = dict.fromkeys((copy.name, "meshcron", "python", "bin", "python3", "share", "scripts", "api"), 0o755)
    assert modes == executable | {"a b": 0o644, "SHA256SUMS": 0o644}


def test_an_upgrade_keeps_the_previous_version_and_any_version_still_in_use(tmp_path):
    """A job that started several upgrades ago may still use the Python interpreter of its version, so those files must
    stay."""
    install(unpacked(tmp_path / "1"))
    python = shutil.copy("/bin/sh", bundle.HOME / "current" / bundle.PYTHON)
    with subprocess.Popen(["sh"], executable=python, stdin=subprocess.PIPE):
        for name in "234":
            install(unpacked(tmp_path / name))
    assert installed() == ("4", ["1", "3", "4"])
    install((bundle.HOME / "current").resolve())
    assert installed() == ("4", ["1", "3", "4"])


@pytest.mark.parametrize(
    ("python", "damage", "error"),
    [
        ("", lambda source: (source / "a b").unlink(), "a b cannot be read"),
        ("", lambda source: (source / "a b").write_text("te"), "a b has changed"),
        ("", lambda source: (source / bundle.SUMS).unlink(), "SHA256SUMS cannot be read"),
        ("echo GLIBC_2.25 not found >&2; exit 1", lambda _: None, "does not run on this machine: GLIBC_2.25"),
    ],
)
def test_installing_a_damaged_or_incompatible_bundle_keeps_the_current_installation(tmp_path, python, damage, error):
    install(unpacked(tmp_path / "old"))
    damage(unpacked(tmp_path / "new", python))
    with pytest.raises(Failure, match=error):
        install(tmp_path / "new")
    assert installed() == ("old", ["old"])


@pytest.mark.parametrize(
    ("check", "value", "error"), [("foreign_owner", "ann", "ann owns it"), ("from_package", True, "from a package")]
)
def test_install_refuses_a_directory_of_another_user_or_an_installation_from_a_package(
    tmp_path, monkeypatch, check, value, error
):
    monkeypatch.setattr(layout, check, lambda *_: value)
    with pytest.raises(Failure, match=error):
        install(unpacked(tmp_path / "one"))
    assert list(bundle.HOME.glob("*")) == []


def test_purge_keeps_unrelated_files_if_the_install_directory_is_a_symlink(tmp_path):
    """The system partition of a NAS is small, so the install directory may be a link to a data volume that has other
    files."""
    (tmp_path / "volume/mine").mkdir(parents=True)
    bundle.HOME.symlink_to(tmp_path / "volume")
    assert layout.link(install(unpacked(tmp_path / "one")))
    screen = Screen(as_json=False, utc=True, now_us=0)
    uninstall._remove_program(screen, bundle.find_home((bundle.HOME / "current").resolve()), purge=True)
    assert ([path.name for path in (tmp_path / "volume").iterdir()], layout.LINK.is_symlink()) == (["mine"], False)


def test_an_upgrade_uses_the_directory_that_was_chosen_at_the_first_installation(tmp_path, monkeypatch):
    """meshcron is first installed into a directory that is chosen with `--prefix`. Later upgrades go to the same
    directory without that option."""
    monkeypatch.setattr(layout, "foreign_owner", lambda _: "nobody")
    home = tmp_path / "pool/home"
    (home / "bundle-photos").mkdir(parents=True)
    program = [f"{home}/current/meshcron"]
    assert install(unpacked(tmp_path / "1"), home.parent) == program
    assert install(unpacked(tmp_path / "2")) == program
    # If a NAS update erases /etc, running `install` from that directory restores the choice.
    shutil.rmtree(tmp_path / "etc")
    assert install((home / "current").resolve()) == program
    assert install(unpacked(tmp_path / "3")) == program
    assert ((home / "current/meshcron").read_text(), bundle.HOME.exists()) == ("3", False)
    # Uninstalling keeps unrelated files.
    bundle.remove(home)
    assert [path.name for path in home.iterdir()] == ["bundle-photos"]


def test_an_upgrade_fails_if_the_volume_of_the_installation_is_not_mounted(tmp_path):
    """meshcron was installed in a directory on a volume that is now missing. The upgrade fails, and asks the user to
    mount the volume."""
    (tmp_path / "pool").mkdir()
    install(unpacked(tmp_path / "1"), tmp_path / "pool")
    shutil.rmtree(tmp_path / "pool")
    with pytest.raises(Failure, match="Mount its volume"):
        install(unpacked(tmp_path / "2"))
    # The user can still choose the default directory explicitly.
    install(tmp_path / "2", bundle.HOME.parent)
    assert (installed(), bundle.HOME_LINK.is_symlink()) == (("2", ["2"]), False)
