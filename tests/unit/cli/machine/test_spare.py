"""Making and deleting the spare Python. tests/systemd/test_smoke_spare.py runs an agent on it."""

import errno
import os
import re
import subprocess
import sys
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshcron import spare_python
from meshcron.cli.machine import install, layout, spare


def with_own_libraries(find_linking, files):
    """Add the libraries that a Python such as conda-forge's keeps in its prefix, where a distribution's has none."""
    linking = find_linking([file for file in files if "mypy" not in str(file)])  # it has hundreds of extension modules
    modules = Path(os.__file__).with_name("lib-dynload").glob("*.so")
    listed = subprocess.run(["ldd", sys.executable, *modules], capture_output=True, text=True, check=False).stdout
    found = map(Path, re.findall(r" => (/.+) \(0x", listed))
    own = {path.name: path for path in found if path.resolve().is_relative_to(Path(sys.base_prefix).resolve())}
    return linking._replace(libraries=set(({path.name: path for path in linking.libraries} | own).values()))


@pytest.fixture
def home(tmp_path, monkeypatch):
    home = tmp_path / "my environment/lib/python3.x/spare"
    home.parent.mkdir(parents=True)
    monkeypatch.setattr(spare_python, "HOME", home)
    monkeypatch.setattr(spare_python, "PROGRAM", home / "bin/python")
    monkeypatch.setattr(spare, "is_needed", lambda: True)
    monkeypatch.setattr(spare, "sync_file_system", lambda _: None)
    monkeypatch.setattr(spare, "_find_linking", partial(with_own_libraries, spare._find_linking))
    return home


def warnings_of_install():
    shown = []
    install._make_spare(SimpleNamespace(warning=shown.append))
    return shown


@pytest.mark.expensive
def test_the_copy_runs_the_packages_of_the_environment_and_only_its_owner_can_write_to_it(home):
    umask = os.umask(0)
    try:
        assert warnings_of_install() == []
    finally:
        os.umask(umask)
    assert {path.lstat().st_mode & 0o777 for path in (home, *home.rglob("*"))} == {0o644, 0o755}
    program = "import sys, zmq; print(sys.base_prefix, sys.prefix, sys.executable)"
    output = subprocess.check_output([spare_python.PROGRAM, "-c", program], env={}, text=True)
    assert output == f"{home} {sys.prefix} {spare_python.PROGRAM}\n"


@pytest.mark.expensive
def test_a_copy_that_does_not_work_is_discarded(home, monkeypatch):
    unused = spare._UNUSED
    monkeypatch.setattr(spare, "_UNUSED", lambda directory, names: unused(directory, names) | {"sqlite3"})
    [warning] = warnings_of_install()
    assert "module 'sqlite3' was not found" in warning
    assert list(home.parent.iterdir()) == []


def test_a_disk_that_fills_up_during_the_copy_leaves_the_previous_spare(home, monkeypatch):
    def fail(new):
        layout.write(new / "bin/python", "half")
        raise OSError(errno.ENOSPC, "No space left on device")

    layout.write(spare_python.PROGRAM, "previous")
    monkeypatch.setattr(spare, "_build", fail)
    problem = f"the spare Python was not refreshed ({home}.new: No space left on device)"
    assert warnings_of_install() == [f'{problem}. Try: remove the cause, then run "sudo meshcron install" again']
    assert (list(home.parent.iterdir()), spare_python.PROGRAM.read_text()) == ([home], "previous")


def test_a_copy_is_on_the_disk_before_it_replaces_the_previous_one(home, monkeypatch):
    """The leftovers of an interrupted installation are deleted."""
    for suffix in "", ".new", ".old":
        layout.write(home.with_suffix(suffix) / "bin/python", "previous")
    at_sync = []
    monkeypatch.setattr(spare, "_build", lambda new: layout.write(new / "bin/python", "fresh"))
    monkeypatch.setattr(spare, "sync_file_system", lambda _: at_sync.append(spare_python.PROGRAM.read_text()))
    spare.make()
    assert (at_sync, list(home.parent.iterdir()), spare_python.PROGRAM.read_text()) == (["previous"], [home], "fresh")


@pytest.mark.parametrize("reason", ["MB are free", "does not belong to root"])
def test_no_copy_is_made_on_a_low_disk_or_in_the_environment_of_another_user(home, monkeypatch, reason):
    if reason == "MB are free":
        monkeypatch.setattr(spare, "FREE_MB_MIN", 10**12)
    else:
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    [warning] = warnings_of_install()
    assert (warning.startswith("there is no spare Python"), reason in warning, home.exists()) == (True, True, False)


def test_the_previous_python_is_deleted_only_when_no_process_uses_it(home, monkeypatch):
    environment = home.parents[2]
    monkeypatch.setattr(layout, "ENVIRONMENT", environment)
    monkeypatch.setattr(sys, "prefix", str(environment))
    previous = environment / "lib/python3.9/spare"
    previous.mkdir(parents=True)
    home.mkdir()
    command = ["/bin/sh", "-c", "echo started; read -r line", previous / "bin/interpreter"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as helper:
        helper.stdout.readline()
        spare.remove_previous()
        assert previous.exists()
    spare.remove_previous()
    assert (previous.parent.exists(), home.exists()) == (False, True)
