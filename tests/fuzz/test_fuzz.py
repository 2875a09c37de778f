"""Fuzzes each parser. A fault is an unexpected exception, a failed assertion, or a costly input."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from tests.fuzz.all_targets import TARGETS
from tests.fuzz.engine import Summary

pytestmark = pytest.mark.named

ROOT = Path(__file__).parents[2]
SECONDS = 30


@pytest.mark.parametrize("name", TARGETS)
def test_the_fuzzer_finds_no_fault(name: str, tmp_path: Path) -> None:
    fuzzer = subprocess.run(
        [sys.executable, "-m", "tests.fuzz.engine", name, str(SECONDS), tmp_path],
        cwd=ROOT,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )
    assert fuzzer.returncode == 0, f"{tmp_path / 'last.input'}\n{fuzzer.stderr[-5000:]}"

    summary = msgspec.json.decode((tmp_path / "summary.json").read_bytes(), type=Summary)
    print(
        f"{name}: {summary.inputs} inputs reached {summary.reached_lines} of {summary.lines} lines; "
        f"its {summary.seeds} seeds alone reached {summary.lines_of_seeds}"
    )
    reports = [f"{file.with_suffix('.input')}\n{file.read_text()}" for file in sorted(tmp_path.glob("faults/*.txt"))]
    if reports:
        pytest.fail("\n".join(reports), pytrace=False)
    assert summary.inputs > 2 * summary.seeds, "the target is too slow for its mutations to matter"
