"""Fuzzes each parser for a minute. A fault is an unexpected exception, a failed assertion, or a costly input."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.fuzz.all_targets import TARGETS
from tests.fuzz.boundaries import boundary_seeds

pytestmark = pytest.mark.named

ATHERIS = "atheris>=3.1"
ROOT = Path(__file__).parents[2]
SECONDS = 60


@pytest.fixture(scope="module")
def atheris_directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Installs atheris outside the virtual environment, because it has wheels for few platforms and Pythons."""
    directory = tmp_path_factory.mktemp("atheris")
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--only-binary", ":all:", "--target", directory]
    pip = subprocess.run([*command, ATHERIS], capture_output=True, text=True, check=False)
    if pip.returncode:
        pytest.skip(f"needs a wheel of {ATHERIS} for this Python: {pip.stderr}")
    return directory


@pytest.mark.parametrize("name", TARGETS)
def test_the_fuzzer_finds_no_fault(name: str, atheris_directory: Path, tmp_path: Path) -> None:
    fuzzer = subprocess.run(
        [sys.executable, "-m", "tests.fuzz.engine", name, str(SECONDS), tmp_path],
        cwd=ROOT,
        env=os.environ | {"PYTHONPATH": str(atheris_directory)},
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )
    assert fuzzer.returncode == 0, fuzzer.stderr[-5000:]

    [inputs] = map(int, re.findall(r"number_of_executed_units: (\d+)", fuzzer.stderr))
    seeds = len(TARGETS[name].seeds) + len(boundary_seeds(TARGETS[name]))
    print(f"{name}: {inputs} inputs, of which {seeds} were seeds")
    reports = [f"{file.with_suffix('.input')}\n{file.read_text()}" for file in sorted(tmp_path.glob("faults/*.txt"))]
    if reports:
        pytest.fail("\n".join(reports), pytrace=False)
    assert inputs > 2 * seeds, "the seeds left too little time for mutations"
