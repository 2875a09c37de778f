"""run --on: a job on agents that the command line names."""

from __future__ import annotations

from typing import Any

from tests.unit.cli.conftest import Reply, make_execution, make_job, refused

PATH = "/v1/jobs/hello/run-on"


def test_run_on_agents_by_name(cli: Any, agent: Any) -> None:
    """They go to a path of their own, together with the parameters."""
    agent.jobs["hello"] = make_job("hello")
    agent.executions = [make_execution("hello", "1-web2")]
    agent.will_answer("POST", PATH, Reply(200, agent.jobs["hello"], {"X-Meshcron-Run": "run-1"}))
    result = cli("run", "hello", "--on", "web2", "--on", "web3", "--env", "A=1")
    assert result.exit_code == 0, result.output
    asked = next(each for each in agent.requests if each.path == PATH)
    assert asked.body == {"agents": ["web2", "web3"], "env": {"A": "1"}}


def test_a_leader_of_an_older_version(cli: Any, agent: Any) -> None:
    """It does not know the path. The error says what to upgrade, and nothing runs."""
    agent.jobs["hello"] = make_job("hello")
    agent.will_answer("POST", PATH, refused(404, "no_such_path", "there is nothing at this path"))
    result = cli("run", "hello", "--on", "web2")
    assert result.exit_code == 2
    assert "older version of meshcron" in result.stderr


def test_an_empty_name(cli: Any, agent: Any) -> None:
    """A script's unset variable does not run the job everywhere."""
    agent.jobs["hello"] = make_job("hello")
    assert cli("run", "hello", "--on", "").exit_code == 2
    assert not agent.requests
