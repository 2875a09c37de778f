"""`add --run-now` and `?runoncreate` say whether a run began, and `output -f` waits for a run that has not."""

from __future__ import annotations

import json
import threading

import pytest

from meshcron.cli.runs import follow
from tests.integration.agent.real_agent import until_there, wait_for
from tests.integration.agent.test_changes import agent
from tests.integration.cli.agent_cli import cli

__all__ = ["agent", "cli"]


def start(agent, name, **env):
    return agent.client("POST", f"/v1/jobs/{name}/run", {"env": env}).headers["X-Meshcron-Run"]


def test_runoncreate_names_its_run_also_when_the_request_is_repeated(agent):
    job = {"name": "named", "schedule": "@manually", "command": "true"}
    headers = {"Idempotency-Key": "named", "If-None-Match": "*"}
    responses = [agent.client("POST", "/v1/jobs?runoncreate", job, headers=headers) for _ in range(2)]
    (execution,) = agent.executions("named")
    found = [(response.status, response.headers["X-Meshcron-Run"]) for response in responses]
    assert found == [(201, execution["run_id"])] * 2


def test_a_refused_run_is_a_warning_in_the_api_and_an_error_of_add(agent, cli, tmp_path):
    job = {"name": "busy", "schedule": "@manually", "concurrency": "forbid", "shell": True}
    job["command"] = until_there(tmp_path / "go")
    agent.call("POST", "/v1/jobs?runoncreate", job)
    wait_for(lambda: [execution["status"] for execution in agent.executions("busy")] == ["running"], "the start")
    why = "the job is stored, but no run began: "

    response = agent.client("POST", "/v1/jobs?runoncreate", job)
    (warning,) = response.json["warnings"]
    assert (response.status, response.headers.get("X-Meshcron-Run")) == (201, None)
    assert warning.startswith(why)
    assert "is still running" in warning

    options = ("--all", "--replace", "--run-now", "--concurrency", "forbid")
    assert cli("add", "busy", "@manually", *options, "--", "true", code=1).stderr.count(warning) == 1
    assert (agent.call("GET", "/v1/jobs/busy")["command"], len(agent.executions("busy"))) == ("true", 1)
    (tmp_path / "go").touch()


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_add_fails_if_no_machine_runs_the_job(agent, cli, options):
    name = f"nowhere-{len(options)}"
    result = cli("add", name, "@daily", "--tag", "role=none", "--run-now", *options, "--", "true", code=1)
    assert (f'"{name}" was skipped: no ' in result.stderr, name in agent.jobs()) == (True, True)
    assert not options or json.loads(result.stdout)["name"] == name


def test_output_follows_the_run_that_add_has_started(cli):
    assert 'Started job "first"' in cli("add", "first", "@daily", "--all", "--run-now", "--", "echo ran").stdout
    assert cli("output", "first", "-f").stdout == "ran\n"


@pytest.mark.parametrize("form", ["{name}", "{name} --json", "{run_id}", "{name} {run_id}"])
@pytest.mark.parametrize("obstacle", ["queue", "lock"])
def test_output_with_follow_waits_for_a_run_that_has_not_started(agent, cli, tmp_path, monkeypatch, obstacle, form):
    name = tmp_path.name[-12:]
    fields = {"concurrency": "queue"} if obstacle == "queue" else {"lock": name}
    agent.add(name, f"{until_there(tmp_path / 'go')}; echo $WHICH", shell=True, **fields)
    start(agent, name, WHICH="previous")
    run_id = start(agent, name, WHICH="requested")
    poll = follow._poll

    def poll_and_release(*arguments, **options):
        found = poll(*arguments, **options)
        (tmp_path / "go").touch()
        return found

    monkeypatch.setattr(follow, "_poll", poll_and_release)
    fallback = threading.Timer(20, (tmp_path / "go").touch)
    fallback.start()
    try:
        printed = cli("output", "-f", *form.format(name=name, run_id=run_id).split()).stdout
    finally:
        fallback.cancel()
        (tmp_path / "go").touch()
    assert (json.loads(printed)["output"] if "--json" in form else printed) == "requested\n"
