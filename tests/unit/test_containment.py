"""Containing an error that concerns one job, and the check that such an error does not go unnoticed in a test."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from meshcron import containment
from meshcron.containment import INTERNAL_ERROR, contain
from meshcron.errors import InvalidRequest, error_words

ROOT = Path(__file__).parents[2]

BOUNDARIES = {"Contained", "contain", "attempt", "attempt_async"}

AFTER_WRITES = {
    *("api/base/job_writes.py", "api/jobs/job_sets.py", "api/jobs/pauses.py", "api/jobs/toggles.py"),
    *("service/actions/delivery.py", "web/saved_advice.py"),
}
OUTSIDE_RESPONSES = {
    *("daemon/services.py", "migrations/health.py", "runtime/driver.py", "runtime/notify/text.py"),
    "service/health/summary.py",
}
"""The boundaries in all other files serve reads."""

BOUNDARIES_MAX = {"read": 28, "advice after a write": 8, "outside a response": 5}
"""A row of a list or a page of a job has one boundary, and the code inside it has none."""

TESTS_WITH_AGENTS = f"""
import pytest
from tests.integration.agent.real_agent import RealAgent

@pytest.fixture(scope="module")
def log(tmp_path_factory):
    directory = tmp_path_factory.mktemp("agents") / "data"
    RealAgent(directory)
    return directory.with_suffix(".log").open("a", buffering=1)

@pytest.mark.expects_internal_error
def test_expected(log):
    log.write("[error] {INTERNAL_ERROR} job=first\\n")

def test_after_an_expected_error(log):
    log.write("[info] all is well\\n")

def test_unexpected(log):
    log.write("[error] {INTERNAL_ERROR} job=second\\n")
"""


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (OverflowError("date value out of range"), "OverflowError: date value out of range"),
        (AssertionError(), "AssertionError"),
        (ValueError("two\n  lines"), "ValueError: two lines"),
        (ValueError("\ud800"), "ValueError: \\ud800"),
        (ValueError("x" * 500), f"ValueError: {'x' * 185}..."),
        (InvalidRequest("timezone", "is unknown"), "timezone: is unknown"),
    ],
)
def test_an_error_is_described_in_one_short_line(error: Exception, words: str) -> None:
    assert error_words(error) == words


def test_an_error_is_raised_again_outside_an_agent() -> None:
    with pytest.raises(KeyError):
        contain(KeyError("bug"), "backup")


@pytest.mark.usefixtures("contained")
def test_equal_errors_are_logged_once() -> None:
    first, other = ValueError("bug"), ValueError("another bug")
    with capture_logs() as lines:
        causes = [contain(first, "backup"), contain(ValueError("bug"), "report"), contain(other, "backup")]
    assert causes == ["ValueError: bug", "ValueError: bug", "ValueError: another bug"]
    assert lines == [
        {"event": INTERNAL_ERROR, "log_level": "error", "job": "backup", "exc_info": error} for error in (first, other)
    ]


@pytest.mark.usefixtures("contained")
def test_an_error_whose_text_varies_does_not_fill_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(containment, "LOGGED_ERRORS_MAX", 3)
    with capture_logs() as lines:
        causes = [contain(ValueError(number), "backup") for number in range(5)]
    assert (len(lines), causes[-1]) == (3, "ValueError: 4")


@cache
def nodes() -> list[tuple[str, ast.AST]]:
    """The syntax nodes of the files that import from `containment`, with their paths in the package."""
    sources = {
        file.relative_to(ROOT / "meshcron").as_posix(): file.read_text() for file in ROOT.glob("meshcron/**/*.py")
    }
    return [
        (path, node)
        for path, source in sources.items()
        if re.search(r"import .*containment|containment import", source)
        for node in ast.walk(ast.parse(source))
    ]


def boundary_name(node: ast.AST) -> str:
    """The name of the boundary that a node uses, or "". Passing one to `partial` is also a use."""
    name = ast.unparse(node).removeprefix("containment.") if isinstance(node, ast.Name | ast.Attribute) else ""
    return name if name in BOUNDARIES else ""


def purpose_of(path: str) -> str:
    if path in AFTER_WRITES:
        return "advice after a write"
    return "outside a response" if path in OUTSIDE_RESPONSES else "read"


@pytest.mark.expensive
@pytest.mark.parametrize("purpose", BOUNDARIES_MAX)
def test_few_places_contain_an_error(purpose: str) -> None:
    places = [f"{path}:{node.lineno}" for path, node in nodes() if boundary_name(node) and purpose_of(path) == purpose]
    assert 0 < len(places) <= BOUNDARIES_MAX[purpose], places


def test_only_work_without_a_response_discards_the_cause() -> None:
    calls = [(path, node) for path, node in nodes() if isinstance(node, ast.Call) and boundary_name(node.func)]
    silent = [path for path, call in calls if len(call.args) + len(call.keywords) < 2]
    assert sorted(silent) == ["daemon/services.py", "migrations/health.py", "runtime/notify/text.py"]


@pytest.mark.expensive
def test_an_internal_error_in_the_log_of_an_agent_fails_the_test_that_does_not_expect_it(tmp_path: Path) -> None:
    file = tmp_path / "test_agents.py"
    file.write_text(TESTS_WITH_AGENTS)
    options = [
        "-c",
        "pyproject.toml",
        "-p",
        "tests.internal_errors",
        "-pno:cacheprovider",
        "--basetemp",
        tmp_path / "t",
    ]
    command = [sys.executable, "-m", "pytest", *options, file]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    assert "1 failed, 2 passed" in output
    assert "job=second" in output
