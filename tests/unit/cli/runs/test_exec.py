"""exec: a command at once on the machines that match."""

from __future__ import annotations

import io
from typing import Any

import pytest

from meshcron.cli.runs import exec as exec_module
from tests.unit.cli.conftest import Reply, make_execution, make_job

NAME = "exec-uptime-1"


@pytest.fixture(autouse=True)
def stored(agent: Any) -> None:
    """The agent has made a job of the command, which ran on two machines."""
    agent.jobs[NAME] = make_job(NAME)
    agent.will_answer("POST", "/v1/exec", Reply(200, agent.jobs[NAME], {"X-Meshcron-Run": "run-1"}))
    agent.executions = [
        make_execution(NAME, "1-web1", node_name="web1"),
        make_execution(NAME, "1-web2", node_name="web2", status="failed", exit_code=3, reason="exit code 3"),
    ]
    agent.outputs = {"1-web1": b"up 3 days\n", "1-web2": b"no such\ncommand"}


def test_the_lines_of_each_machine_and_the_exit_code(cli: Any, agent: Any) -> None:
    """Several words are quoted, the names stand before the lines, and the code is that of the failed one."""
    result = cli("exec", "--tag", "role=web", "--timeout", "10m", "--", "uptime", "-p", "a b")
    assert agent.requests[0].body == {"command": "uptime -p 'a b'", "tags": {"role": "web"}, "timeout": "10m"}
    assert result.stdout == "web1: up 3 days\nweb2: no such\nweb2: command\n"
    assert result.exit_code == 3


def test_one_machine_is_named_too(cli: Any, agent: Any) -> None:
    """So a script finds the name in the same place."""
    del agent.executions[1]
    result = cli("exec", "--on", "web1", "--", "uptime")
    assert agent.requests[0].body == {"command": "uptime", "agents": ["web1"]}
    assert (result.stdout, result.exit_code) == ("web1: up 3 days\n", 0)


@pytest.mark.parametrize("words", [["--", "ls"], ["--all", "--on", "web1", "--", "ls"], ["--all"], ["--all", "--", ""]])
def test_a_command_line_that_is_not_clear(cli: Any, agent: Any, words: list[str]) -> None:
    """No request leaves."""
    assert cli("exec", *words).exit_code == 2
    assert not agent.requests


@pytest.mark.parametrize(
    ("typed", "said", "killed"),
    [
        ("y\n", "Sent SIGTERM to 1-web1", True),
        ("n\n", f"meshcron kill {NAME} stops it", False),
        (None, "is still running", False),
    ],
)
def test_an_interrupt(
    cli: Any, agent: Any, monkeypatch: pytest.MonkeyPatch, typed: str | None, said: str, killed: bool
) -> None:
    """A person is asked whether to kill the command. Nobody is asked where there is no terminal."""
    agent.executions[0]["status"] = "running"

    def interrupted(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(exec_module, "follow", interrupted)
    monkeypatch.setattr(exec_module, "_is_terminal", lambda: typed is not None)
    result = cli("exec", "--all", "--", "uptime", input=io.StringIO(typed or "y\n").read())
    assert result.exit_code == 130
    assert said in result.stderr
    assert (agent.executions[0]["status"] == "killed") is killed
