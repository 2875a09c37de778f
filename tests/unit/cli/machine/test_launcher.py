"""The launcher script of an installation. tests/systemd/test_new_python.py replaces the Python of a real one."""

import subprocess
import sys

import pytest

from meshcron import spare_python
from meshcron.cli.machine import launcher, layout


@pytest.fixture
def program(tmp_path, monkeypatch):
    """A script in a directory whose name needs quotes. Its Python passes the arguments on to the real one."""
    directory = tmp_path / "a '''b\\x $c {d}"
    directory.mkdir()
    (directory / "python").write_text(f'#!/bin/sh\nexec "{sys.executable}" "$@"\n')
    (directory / "python").chmod(0o755)
    (directory / "meshcron").touch(0o750)
    monkeypatch.setattr(sys, "executable", str(directory / "python"))
    return directory / "meshcron"


def run(program, **variables):
    done = subprocess.run([program, "next", "0 2 * * *"], env=variables, capture_output=True, text=True, check=False)
    return done.returncode, done.stderr


def test_the_rewritten_launcher_script_runs_meshcron_and_keeps_its_file_mode(program):
    launcher.write(program)
    assert (run(program), program.stat().st_mode & 0o777) == ((0, ""), 0o750)


@pytest.mark.parametrize(("variables", "priority"), [({}, ""), ({"NOTIFY_SOCKET": "/none"}, "<3>")])
@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("from_checkout", [False, True])
def test_the_launcher_explains_that_its_python_was_upgraded_or_removed(
    program, monkeypatch, variables, priority, is_removed, from_checkout
):
    """The error says what happened to the interpreter, and how to reinstall meshcron. Under systemd it begins with
    `<3>`, so that the journal logs it as an error."""
    change = "no longer exists" if is_removed else "is now Python {}.{}".format(*sys.version_info)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "version_info", (3, 10))
        patch.setattr(sys, "prefix", str(layout.ENVIRONMENT if from_checkout else program.parent))
        launcher.write(program)
    if is_removed:
        program.with_name("python").unlink()
    code, message = run(program, **variables)
    cause, remedy = message.split(". The data is intact. ")
    expected = f"{priority}meshcron: this program was installed for Python 3.10, but {sys.executable} {change}"
    assert (code, cause, "scripts/install" in remedy, "pipx" in remedy) == (
        78,
        expected,
        from_checkout,
        not from_checkout,
    )


@pytest.mark.parametrize("change", ["none", "upgraded", "removed"])
def test_the_launcher_starts_the_spare_only_if_its_python_no_longer_fits(program, monkeypatch, change):
    spare = program.with_name("spare")
    layout.write(spare, '#!/bin/sh\nprintf "%s," "$@" >&2\n', 0o755)
    with monkeypatch.context() as patch:
        patch.setattr(spare_python, "PROGRAM", spare)
        if change == "upgraded":
            patch.setattr(sys, "version_info", (3, 10))
        launcher.write(program)
    if change == "removed":
        program.with_name("python").unlink()
    assert run(program) == (0, "" if change == "none" else f"-E,{program},next,0 2 * * *,")
