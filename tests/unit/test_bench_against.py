"""The verdict of `scripts/bench --against`, for figures that the test supplies."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from meshcron.formats.protocol import PROTOCOL

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]

NO_WAIT = "import machine; machine.SAMPLE_SECONDS = 0"

PROGRAM = """
import runpy, builds, compare
builds.check_out = builds.compile_and_verify = lambda first, *_: first
compare.FIGURES["ls"] = lambda both: [both.row("supplied", [(100, one) for one in {ours}], rate={rate})]
runpy.run_path("__main__.py", run_name="__main__")
"""


def run_comparison(program: str, directory: Path, *figures: str) -> subprocess.CompletedProcess[str]:
    arguments = ["--against", "1234567", "--column", "one", "--directory", str(directory), *figures]
    command, variables = [sys.executable, "-c", NO_WAIT + program, *arguments], os.environ | {"PYTHONPATH": str(ROOT)}
    return subprocess.run(command, cwd=ROOT / "tests/bench", env=variables, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("ours", "rate", "code"),
    [([90, 105, 112, 115, 200], False, 0), ([90, 111, 112, 115, 200], False, 1), ([50, 85, 88, 90, 120], True, 1)],
    ids=["noise", "slower", "lower rate"],
)
def test_a_comparison_with_any_commit_fails_if_the_middle_half_is_over_10_percent_worse(tmp_path, ours, rate, code):
    done = run_comparison(PROGRAM.format(ours=ours, rate=rate), tmp_path, "ls")
    assert "supplied" in done.stdout, done.stderr
    assert done.returncode == code, done.stdout


HTTP_PROGRAM = """
import runpy, builds, http_instant
builds.check_out = lambda _, source: (source / "meshcron/runtime/processes" / {package!r}).mkdir(parents=True)
builds.compile_and_verify = lambda _: None
measured = iter([(1000, 1000), {ours}])
http_instant.delays_ms = lambda _: dict(zip([http_instant.ARRIVED, http_instant.LATENESS[1]], next(measured)))
runpy.run_path("__main__.py", run_name="__main__")
"""

UNNAMED_PROGRAM = """
import runpy, builds, compare, pairs
builds.check_out = builds.compile_and_verify = lambda first, *_: first
compare.FIGURES.update({name: lambda _, name=name: [pairs.Row(f"<{name}>")] for name in compare.FIGURES})
runpy.run_path("__main__.py", run_name="__main__")
"""


@pytest.mark.parametrize(
    ("package", "ours", "code"),
    [("host", (390, 290), 0), ("host", (410, 290), 1), ("host", (390, 310), 1), ("sender", (1000, 1000), 0)],
    ids=["met", "late requests", "late command", "both have the sender"],
)
def test_the_goals_for_http_jobs_apply_only_against_a_commit_without_the_sender(tmp_path, package, ours, code):
    done = run_comparison(HTTP_PROGRAM.format(package=package, ours=ours), tmp_path, "http")
    assert "all requests have arrived" in done.stdout, done.stderr
    assert done.returncode == code, done.stdout


def test_a_comparison_without_names_leaves_out_the_figures_that_run_by_name(tmp_path):
    done = run_comparison(UNNAMED_PROGRAM, tmp_path)
    assert "<http>" in done.stdout, done.stderr
    assert "<http-" not in done.stdout


VOTERS_PROGRAM = """
import tick_cost, virtual_cluster
cluster = virtual_cluster.VirtualCluster(3, *tick_cost.stored(tick_cost.TICKING, {}))
print(*(host.agent.state.protocol for host in cluster._world.hosts))
"""


def test_the_voters_whose_ticks_are_timed_use_the_protocol_of_a_real_cluster(tmp_path):
    done = run_comparison(VOTERS_PROGRAM, tmp_path)
    assert done.stdout.split() == [str(PROTOCOL)] * 3, done.stderr
