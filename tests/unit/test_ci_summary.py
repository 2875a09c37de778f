"""The summary and exit code of .ci/run, computed from real pytest reports."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SUMMARY = Path(__file__).parents[2] / ".ci/summary.py"

TESTS = """
import pytest
def test_good(): pass
def test_bad(): assert 1 == 2
def test_left_out(): pytest.skip("no root")
def test_broken(missing): pass
"""

ROOT_TESTS = """
import os, pytest
as_root = pytest.mark.skipif("ROOT" not in os.environ, reason="needs root")
def test_good(): pass
@as_root
@pytest.mark.parametrize("user", ["nobody", "a::b [c.d]"])
def test_users(user): pass
class TestMounts:
    @as_root
    def test_tmpfs(self): pass
"""


def summary(out, steps, *selection):
    (out / "steps").write_text(steps)
    (out / "test_it.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "--junitxml=it.xml", *selection]
    subprocess.run(command, cwd=out, env={}, capture_output=True, check=False)
    done = subprocess.run([sys.executable, SUMMARY, out, "it"], capture_output=True, text=True, check=False)
    return done.returncode, done.stdout


def test_the_summary_passes_if_all_steps_pass(tmp_path):
    code, printed = summary(tmp_path, "setup check 0 5\ncpu it 0 7\ncpu seeds 0 1\n", "-k", "good")
    assert code == 0
    lanes = "== lanes: 13 s\n     5 s   38%  setup: check 5\n     8 s   62%  cpu: it 7, seeds 1\n"
    assert printed.endswith(f"test_it::test_good\n== tests: it 1\n{lanes}== passed\n")


def test_a_skipped_test_fails_the_run(tmp_path):
    code, printed = summary(tmp_path, "cpu it 0 7\n", "-k", "good or left_out")
    assert code == 1
    assert printed.endswith("== failures: 1\nskipped test_it::test_left_out: no root\n")


def test_a_suite_without_tests_fails_the_run(tmp_path):
    code, printed = summary(tmp_path, "cpu it 0 7\n", "-k", "nothing")
    assert code == 1
    assert printed.endswith("== failures: 1\nsuite it: no test has run\n")


def test_every_failure_is_listed(tmp_path):
    code, printed = summary(tmp_path, "setup check 124 5\ncpu it 1 7\ntimed netns 0 1\n", "-k", "bad or broken")
    assert code == 1
    assert [line.partition(",")[0].partition(": failed")[0] for line in printed.splitlines()[-4:]] == [
        "step check: timed out",
        "step it: exit code 1",
        "failed test_it::test_bad: assert 1 == 2",
        "error in test_it::test_broken",
    ]


def test_a_skipped_test_counts_as_a_failure_until_it_has_run_in_another_suite(tmp_path):
    """CI first runs the tests as a normal user, and then repeats the skipped tests as root. A skipped test counts as a
    failure until it has run with all of its parameters."""
    (tmp_path / "steps").write_text("quick user 0 7\nmeanwhile check 0 5\n")
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_root.py").write_text(ROOT_TESTS)

    def run(report, *selection, **variables):
        command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", f"--junitxml={report}.xml", *selection]
        subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, check=True)
        return subprocess.run([sys.executable, SUMMARY, tmp_path], capture_output=True, text=True, check=False).stdout

    assert "== failures: 3\n" in run("user")
    skipped = subprocess.check_output([sys.executable, SUMMARY, "--skipped", tmp_path], text=True).splitlines()
    assert skipped == ["tests/test_root.py::TestMounts::test_tmpfs", "tests/test_root.py::test_users"]
    assert "== failures: 1\n" in run("root", *skipped, "-k", "not nobody", ROOT="yes")
    lanes = "== lanes: 7 s\n     7 s  100%  quick: user 7\n     5 s        meanwhile: check 5\n"
    assert run("root", *skipped, ROOT="yes").endswith(f"{lanes}== passed\n")


def test_an_expensive_function_is_listed_only_if_it_is_in_the_default(tmp_path):
    for report, names in {"default-unit": ["many[1]", "many[2]", "cheap"], "quick-cpu": ["b[1]", "b[2]"]}.items():
        cases = "".join(f'<testcase classname="it" name="{name}" time="0.4"/>' for name in names)
        (tmp_path / f"{report}.xml").write_text(f"<testsuite>{cases}</testsuite>")
    code, printed = summary(tmp_path, "quick it 0 7\n", "-k", "good")
    assert code == 0
    assert printed.startswith("== expensive tests in the default of scripts/test: 1\n   0.8 s  it::many\n== slowest")
