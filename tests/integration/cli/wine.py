"""Windows's Python with meshcron, under Wine. Python and the dependencies are cached like the layers of machines."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.systemd import layers

PYTHON_VERSION = layers.PYTHON

SECONDS = 180
"""The timeout of a command. The first one also creates Wine's directories."""


def windows_python() -> Path:
    """The directory of conda-forge's Python for Windows, with the wheels of the dependencies. Needs `micromamba`."""

    def build(root: Path) -> None:
        create = "micromamba create --quiet --yes --no-rc --override-channels --channel conda-forge --platform win-64"
        options = ["--always-copy", "--no-pyc", "--prefix", root / "python", f"python={PYTHON_VERSION}"]
        subprocess.run([*create.split(), *options], check=True)
        install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--only-binary", ":all:"]
        target = ["--platform", "win_amd64", "--python-version", PYTHON_VERSION, "--constraint", layers.CONSTRAINTS]
        site_packages = root / "python/Lib/site-packages"
        wanted = [line.partition(";")[0] for line in layers.requirements()]  # pip evaluates markers for this system
        subprocess.run([*install, *target, "--target", site_packages, *wanted], check=True)

    inputs = (PYTHON_VERSION, layers.requirements(), layers.CONSTRAINTS.read_text())
    return layers.cached("windows-python", inputs, build) / "python"


def windows_path(path: Path) -> str:
    return "Z:" + str(path).replace("/", "\\")


class Wine:
    """A fresh Windows in a directory. Its Python imports meshcron from the checkout."""

    def __init__(self, directory: Path) -> None:
        self.python = windows_python() / "python.exe"
        self.variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),
            "LANG": "C.UTF-8",
            "WINEPREFIX": str(directory / "prefix"),
            "WINEDEBUG": "-all",
            "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe,winedbg.exe=",
            "WINEPATH": f"{windows_path(self.python.parent)};{windows_path(self.python.parent / 'Library/bin')}",
            "PYTHONPATH": windows_path(layers.CHECKOUT),
            "PYTHONPYCACHEPREFIX": windows_path(directory / "bytecode"),
        }

    def start(self) -> None:
        """Start Wine's server and services now. Otherwise they inherit the pipes of a command, and keep them open."""
        Path(self.variables["WINEPREFIX"]).mkdir()
        self._control("wineserver", "--persistent=600")
        self._control("wine", "wineboot", "--init")

    def stop(self) -> None:
        """End the processes of this prefix, and delete its 700 MB."""
        self._control("wineserver", "--kill")
        self._control("wineserver", "--wait")
        shutil.rmtree(self.variables["WINEPREFIX"])

    def _control(self, *args: str) -> None:
        nowhere = subprocess.DEVNULL
        subprocess.run(
            args, env=self.variables, stdin=nowhere, stdout=nowhere, stderr=nowhere, check=True, timeout=SECONDS
        )
