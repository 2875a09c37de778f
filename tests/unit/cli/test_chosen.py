"""`run --on`, which runs a job on the named machines."""

from __future__ import annotations

from typing import Any

from tests.unit.cli.conftest import Reply, make_execution, make_job

PATH = "/v1/jobs/hello/run-on"


def test_running_a_job_on_named_machines_uses_a_separate_api_endpoint(cli: Any, agent: Any) -> None:
    """The machine names and the parameters are sent together to the `run-on` endpoint."""
    agent.jobs["hello"] = make_job("hello")
    agent.executions = [make_execution("hello", "1-web2")]
    agent.will_respond("POST", PATH, Reply(200, agent.jobs["hello"], {"X-Meshcron-Run": "run-1"}))
    result = cli("run", "hello", "--on", "web2", "--on", "web3", "--env", "A=1")
    assert result.exit_code == 0, result.output
    request = next(each for each in agent.requests if each.path == PATH)
    assert request.body == {"agents": ["web2", "web3"], "env": {"A": "1"}}


def test_run_refuses_an_empty_machine_name(cli: Any, agent: Any) -> None:
    """An unset shell variable must not make the job run on all machines."""
    agent.jobs["hello"] = make_job("hello")
    assert cli("run", "hello", "--on", "").exit_code == 2
    assert not agent.requests
