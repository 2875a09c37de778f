"""Containing an error that concerns one job, and the check that such an error does not go unnoticed in a test."""

from __future__ import annotations

import ast
import subprocess
import sys
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from meshcron import containment
from meshcron.containment import INTERNAL_ERROR, contain
from meshcron.errors import InvalidRequest, error_words

ROOT = Path(__file__).parents[2]

BOUNDARIES_MAX = 15
"""Each boundary has its own way to show an error. A new row or piece of advice calls `attempt`, and needs none."""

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


def boundaries() -> list[tuple[str, ast.Call]]:
    """Each `Contained` block and each call of `contain`, with the path of its file in the package."""
    sources = {
        file.relative_to(ROOT / "meshcron").as_posix(): file.read_text() for file in ROOT.glob("meshcron/**/*.py")
    }
    return [
        (path, node)
        for path, source in sources.items()
        if "containment" in source or path == "containment.py"
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] in {"Contained", "contain"}
    ]


def test_few_places_contain_an_error() -> None:
    places = [f"{path}:{call.lineno}" for path, call in boundaries()]
    assert 0 < len(places) <= BOUNDARIES_MAX, places


def test_only_work_without_a_response_discards_the_cause() -> None:
    silent = [path for path, call in boundaries() if len(call.args) + len(call.keywords) < 2]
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
