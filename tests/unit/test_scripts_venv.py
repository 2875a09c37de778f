"""Which packages scripts/venv installs, and when."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / "scripts/venv"

PYTHON = """#!/bin/sh
echo "$*" >>"$SAID"
case $* in
    *"version_info < "*) ;;
    *version_info*) echo 3.15 ;;
    "-m venv "*) mkdir -p "$3/bin"; cp "$0" "$3/bin/python"; cp "$0" "$3/bin/pip" ;;
    *install*) echo "Collecting click>=8.5.1 (from meshcron==0.1.0)"; echo "  Downloading click"
        if [ -n "$PIP_ERRORS" ]; then echo "$PIP_ERRORS" >&2; exit 1; fi ;;
esac
"""
"""A fake Python that logs its arguments, creates environments and installs nothing."""


class Machine:
    """A machine on which nothing was installed yet."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.venv = directory / "venv"
        (directory / "bin").mkdir()
        (directory / "bin/python3").write_text(PYTHON)
        (directory / "bin/python3").chmod(0o755)

    def __call__(self, *args: str, pip_errors: str = "") -> subprocess.CompletedProcess[str]:
        path = f"{self._directory / 'bin'}:{os.environ['PATH']}"
        more = {
            "PATH": path,
            "VENV": str(self.venv),
            "SAID": str(self._directory / "said"),
            "PIP_ERRORS": pip_errors,
        }
        return subprocess.run([SCRIPT, *args], env=os.environ | more, capture_output=True, text=True, check=False)

    @property
    def installed(self) -> list[str]:
        """The arguments of each `pip install`, in order."""
        lines = (self._directory / "said").read_text().splitlines()
        return [line.replace(str(SCRIPT.parents[1]), "").split(" ")[-1] for line in lines if " install " in line]


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


def test_test_dependencies_are_installed_only_on_demand(machine: Machine) -> None:
    """scripts/quickstart needs only the product. The test tools are installed by the first run of scripts/test."""
    first = machine("product")
    assert (first.returncode, first.stdout) == (0, f"{machine.venv}/bin\n"), first
    assert machine.installed == [""]
    assert machine().returncode == 0
    assert machine.installed == ["", "[test]", "dkron==0.0.5", "django-dkron==1.2.3"]
    assert machine("product").stderr == machine().stderr == ""  # everything is already installed
    assert len(machine.installed) == 4


def test_an_installation_prints_its_progress(machine: Machine) -> None:
    """The installation can take a minute, so the script names each package as pip fetches it."""
    lines = machine("product").stderr.splitlines()
    assert lines == [
        f"creating a Python environment in {machine.venv}",
        "installing meshcron with pip, once: click",
    ]


def test_a_failed_installation_is_tried_again(machine: Machine) -> None:
    """If pip fails, as it does without a network, the error names the likely cause, and the next call installs
    again."""
    failed = machine("product", pip_errors="ERROR: No matching distribution found for setuptools>=77")
    assert failed.returncode == 1
    assert failed.stderr.endswith("It needs the package index, or a mirror of it (PIP_INDEX_URL).\n")
    assert machine.installed == ["", ""]  # with the pins, and without
    assert machine("product").returncode == 0
    assert machine.installed == ["", "", ""]


@pytest.mark.parametrize(
    ("errors", "advice"),
    [
        ("error: subprocess-exited-with-error", "Ubuntu, also:\napt-get install build-essential cmake "),
        ("ERROR: Failed building wheel for msgspec", "could not be compiled"),
        ("error: subprocess-exited-with-error\nERROR: No matching distribution found for cffi", "the package index"),
        ("error: subprocess-exited-with-error\n[Errno 28] No space left on device", "The disk of {venv} or of "),
        ("ERROR: [Errno 13] Permission denied", "Its error is above."),
    ],
    ids=["no compiler", "no headers", "no build tools", "full disk", "other"],
)
@pytest.mark.expensive
def test_the_advice_after_a_failure_fits_the_error_of_pip(machine: Machine, errors: str, advice: str) -> None:
    failed = machine("product", pip_errors=errors)
    before, _, printed_advice = failed.stderr.partition("pip could not install meshcron. ")
    assert (failed.returncode, before.endswith(f"{errors}\n")) == (1, True)
    assert advice.format(venv=machine.venv) in printed_advice
    assert ("package index" in printed_advice) == ("package index" in advice)


def test_the_manual_names_the_same_compiler_packages_as_the_advice(machine: Machine) -> None:
    """tests/systemd/i386.py compiles the dependencies with those of the manual."""
    command = machine("product", pip_errors="Failed to build msgspec").stderr.splitlines()[-1]
    assert f"`{command}`" in (SCRIPT.parents[1] / "docs/reference/supported-systems.md").read_text()


def test_an_environment_with_an_old_python_is_named_before_pip_runs(machine: Machine) -> None:
    """The user has run `python3 -m venv .venv` with Python 3.14."""
    assert machine("empty").returncode == 0
    as_3_14 = "import sys; sys.version_info = (3, 14, 8); exec(sys.argv[1])"
    (machine.venv / "bin/python").write_text(f'#!/bin/sh\nexec {shlex.join([sys.executable, "-c", as_3_14])} "$2"\n')
    failed = machine("product")
    cause = f"The Python of {machine.venv} is too old for meshcron."
    assert (failed.returncode, failed.stderr) == (1, f"{cause} Delete that directory, and try again.\n")
