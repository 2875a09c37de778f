"""An invitation code does not stay in the arguments of a process, which all users can read."""

from __future__ import annotations

import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import ROOT, environment
from tests.unit.cli.machine.test_join import CODE

SPY = """#!/bin/sh
# In place of `id`, the first program that the installer runs. It also stops the installation.
tr '\\0' ' ' </proc/$INSTALLER/cmdline >"$SEEN"
cat </proc/$INSTALLER/fd/0 >>"$SEEN"
echo 1000
"""


def seen_in_installer(tmp_path: Path, *args: str, **streams) -> str:
    """The arguments of scripts/install once it begins to work, followed by its standard input."""
    (tmp_path / "id").write_text(SPY)
    (tmp_path / "id").chmod(0o755)
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "SEEN": str(tmp_path / "seen")}
    command = ["sh", "-c", 'INSTALLER=$$ exec "$@"', "sh", str(ROOT / "scripts/install"), *args]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False, timeout=60, **streams)
    assert "needs root" in done.stderr
    return (tmp_path / "seen").read_text().partition("scripts/install ")[2]


@pytest.mark.parametrize(
    ("args", "given"), [(["--invite", CODE], ""), ([f"--invite={CODE}"], ""), (["--invite", "-"], f"{CODE}\n")]
)
def test_the_installer_moves_the_code_to_standard_input(tmp_path, args, given):
    seen = seen_in_installer(tmp_path, "--json", *args, "--replace-unit", input=given)
    assert seen == f"--json --invite - --replace-unit {CODE}\n"


def test_the_installer_asks_for_the_code_before_it_installs(tmp_path):
    keyboard, terminal = pty.openpty()
    with os.fdopen(keyboard, "wb", buffering=0) as typed, os.fdopen(terminal, "rb") as stdin:
        typed.write(f"{CODE}\n".encode())
        assert seen_in_installer(tmp_path, "--invite", "-", stdin=stdin) == f"--invite - {CODE}\n"


def test_a_command_overwrites_the_code_in_its_arguments():
    program = (
        "import sys; from meshcron.cli.machine.join import read_code; code = read_code(sys.argv[2]); "
        "print(code.text, *open('/proc/self/cmdline').read().split(chr(0))[3:])"
    )
    args = [sys.executable, "-c", program, "--invite", CODE, "--json"]
    done = subprocess.run(args, env=environment(), capture_output=True, text=True, check=True)
    assert done.stdout.split() == [CODE, "--invite", "*" * len(CODE), "--json"]
