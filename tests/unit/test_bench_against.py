"""The verdict of `scripts/bench --against`, for figures that the test supplies."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]

PROGRAM = """
import runpy, builds, compare
builds.check_out = builds.compile_and_verify = lambda first, *_: first
compare.FIGURES["ls"] = lambda both: [both.row("supplied", [(100, one) for one in {ours}], rate={rate})]
runpy.run_path("__main__.py", run_name="__main__")
"""


@pytest.mark.parametrize(
    ("ours", "rate", "code"),
    [([90, 105, 112, 115, 200], False, 0), ([90, 111, 112, 115, 200], False, 1), ([50, 85, 88, 90, 120], True, 1)],
    ids=["noise", "slower", "lower rate"],
)
def test_a_comparison_with_any_commit_fails_if_the_middle_half_is_over_10_percent_worse(tmp_path, ours, rate, code):
    arguments = ["--against", "1234567", "--column", "one", "--directory", tmp_path, "ls"]
    command = [sys.executable, "-c", PROGRAM.format(ours=ours, rate=rate), *arguments]
    variables = os.environ | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, cwd=ROOT / "tests/bench", env=variables, capture_output=True, text=True, check=False)
    assert "supplied" in done.stdout, done.stderr
    assert done.returncode == code, done.stdout
