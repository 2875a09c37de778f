"""`scripts/test` with a real pytest, in a checkout that has one small test of each kind, and its verdict."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from tests import verdict
from tests.selection import MAIN_FEATURES

ROOT = Path(__file__).parents[2]

TESTS_OF_EACH_COST = """
import hypothesis.strategies, pytest
def test_cheap(): pass
@pytest.mark.expensive
def test_expensive(): pass
@hypothesis.given(hypothesis.strategies.none())
def test_property(value): pass
"""

PASSED, FAILED, BROKEN = "", "<failure/>", "<error/>"


def skipped(reason):
    return f'<skipped message="{reason}"/>'


@pytest.fixture
def checkout(tmp_path):
    """Has the main features, and a test of each cost among the unit tests, those of the runtime and the simulation."""
    files = {}
    for feature in MAIN_FEATURES:
        file, _, function = feature.partition("::")
        files[file] = f"def {function or 'test_feature'}(): pass\ndef test_neighbor(): pass"
    files |= {f"tests/{name}/test_more.py": "def test_more(): pass" for name in ("integration", "released")}
    files |= {f"tests/{name}/test_it.py": TESTS_OF_EACH_COST for name in ("unit", "unit/runtime", "simulation")}
    files |= {
        "tests/conftest.py": "pytest_plugins = ['tests.selection']",
        "scripts/venv": "#!/bin/sh\necho bin",
        "bin/python": f'#!/bin/sh\nexec {shlex.quote(sys.executable)} "$@"',
        "bin/pytest": '#!/bin/sh\nexec bin/python -m pytest "$@" -n 0',
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    for name in "pyproject.toml", "scripts/test", "tests/main_features.txt", "tests/selection.py", "tests/verdict.py":
        shutil.copy(ROOT / name, tmp_path / name)
    return tmp_path


def executed_tests(checkout, *options):
    """Run `scripts/test`, and return the module and the name of each test that it has run."""
    reports = checkout / f"reports{''.join(options)}"
    variables = {"PATH": os.environ["PATH"], "REPORTS": str(reports)}
    printed = subprocess.check_output([checkout / "scripts/test", *options], env=variables, text=True)
    cases = [case for report in reports.iterdir() for case in ET.parse(report).iter("testcase")]
    assert re.fullmatch(rf"PASSED: {len(cases)} passed in \d+ s\. .*--all.*", printed.splitlines()[-1])
    return sorted(f"{case.get('classname')}::{case.get('name')}" for case in cases)


@pytest.mark.slow
def test_the_default_and_the_rest_together_run_each_quick_test_once(checkout):
    rest = executed_tests(checkout, "--rest")
    assert rest == [
        "tests.integration.test_more::test_more",
        "tests.released.test_more::test_more",
        "tests.simulation.test_it::test_cheap",
        "tests.simulation.test_it::test_expensive",
        "tests.simulation.test_it::test_property",
        "tests.simulation.test_leader_crashes::test_neighbor",
        "tests.unit.runtime.test_it::test_expensive",
        "tests.unit.runtime.test_it::test_property",
        "tests.unit.test_it::test_expensive",
        "tests.unit.test_it::test_property",
    ]
    assert sorted(executed_tests(checkout) + rest) == executed_tests(checkout, "--all")


@pytest.mark.parametrize("arguments", [["--all", "-x"], ["tests/unit", "--all"], ["--all", "--rest"]])
def test_a_selection_is_refused_beside_other_arguments(arguments):
    done = subprocess.run([ROOT / "scripts/test", *arguments], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (2, "scripts/test: --all takes no other arguments; see -h\n")


@pytest.fixture
def judge(tmp_path, capsys):
    """Returns the exit code and the lines for some parts. Each is a list of outcomes, or None without a report."""

    def judge(exit_code, *parts):
        reports = [tmp_path / f"{number}.xml" for number in range(len(parts))]
        for report, outcomes in zip(reports, parts, strict=True):
            if outcomes is not None:
                cases = "".join(f"<testcase>{outcome}</testcase>" for outcome in outcomes)
                report.write_text(f"<testsuite>{cases}</testsuite>")
        return verdict.main(str(exit_code), "7", "More.", *reports), capsys.readouterr().out.splitlines()

    return judge


@pytest.mark.parametrize(
    ("exit_code", "first_part", "totals"),
    [
        (1, [PASSED, FAILED, BROKEN], "2 failed, 2 passed"),
        (3, [PASSED], "a part did not finish, 2 passed"),
        (0, [], "a part did not finish, 1 passed"),
        (137, None, "a part did not finish, 1 passed"),
    ],
)
def test_a_second_part_that_passes_does_not_hide_the_first(judge, exit_code, first_part, totals):
    assert judge(exit_code, first_part, [PASSED]) == (1, [f"FAILED: {totals} in 7 s. More."])


def test_the_skips_of_all_parts_take_at_most_five_lines(judge):
    code, lines = judge(0, [PASSED, *map(skipped, "abcdef")], [skipped("f")])
    assert code == 0
    assert lines == [
        "   2 skipped: f",
        "   1 skipped: a",
        "   1 skipped: b",
        "   1 skipped: c",
        "   2 skipped: other reasons, which PYTEST_ADDOPTS=-rs lists",
        "PASSED: 1 passed, 7 skipped in 7 s. More.",
    ]
