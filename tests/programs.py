"""Optional external programs. A test that needs a missing one is skipped; `.ci/run` runs it with the program."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest

SHEBANG_PYTHON = Path(sys.executable).resolve()
"""The Python outside the virtual environment. A `#!` line cannot quote a space in the checkout's path."""

PACKAGES = {
    "busybox": "busybox-static",
    "etcd": "etcd-server etcd-client",
    "go": "golang-go",
    "nginx": "nginx-light",
    "promtool": "prometheus",
    "qemu-aarch64-static": "qemu-user-static",
    "tinyproxy": "tinyproxy-bin",
}
"""The Debian packages whose name differs from that of their program."""


def needs(program: str) -> pytest.MarkDecorator:
    """The mark of a test that runs this program."""
    return pytest.mark.skipif(shutil.which(program) is None, reason=_remedy(program))


def required(program: str) -> str:
    """The path of a program, for a fixture. Skips the test if it is missing."""
    return shutil.which(program) or pytest.skip(_remedy(program))


def _remedy(program: str) -> str:
    return f"needs {program}: apt-get install {PACKAGES.get(program, program)}"
