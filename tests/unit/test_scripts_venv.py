"""Which packages scripts/venv installs, and when."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / "scripts/venv"

PYTHON = """#!/bin/sh
echo "$*" >>"$SAID"
case $* in
    *version_info*) echo 3.11 ;;
    "-m venv "*) mkdir -p "$3/bin"; cp "$0" "$3/bin/python"; cp "$0" "$3/bin/pip" ;;
    *install*) echo "Collecting click>=8.5.1 (from meshcron==0.1.0)"; echo "  Downloading click"; exit "$PIP_ENDS" ;;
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

    def __call__(self, *args: str, pip_exit_code: int = 0) -> subprocess.CompletedProcess[str]:
        path = f"{self._directory / 'bin'}:{os.environ['PATH']}"
        more = {
            "PATH": path,
            "VENV": str(self.venv),
            "SAID": str(self._directory / "said"),
            "PIP_ENDS": str(pip_exit_code),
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
    failed = machine("product", pip_exit_code=1)
    assert failed.returncode == 1
    assert "It needs pypi.org" in failed.stderr
    assert machine.installed == ["", ""]  # with the pins, and without
    assert machine("product").returncode == 0
    assert machine.installed == ["", "", ""]
