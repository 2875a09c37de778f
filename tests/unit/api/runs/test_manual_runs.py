"""Manual runs on chosen machines (`run-on`), and one-off commands (`/v1/exec`)."""

from __future__ import annotations

from typing import Any

import pytest

from meshcron.domain.commands import DeleteJob, PutJob, RunJob
from meshcron.domain.constants import SECOND_US
from meshcron.errors import Conflict
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster


def test_a_request_to_run_a_job_on_named_machines_starts_it_once_on_each(admin: Client, cluster: FakeCluster) -> None:
    """The request to the `run-on` endpoint names one machine twice, and the duplicate is ignored. The run gets the
    environment variables from the request."""
    cluster.add_job("a")
    response = admin("POST", "/v1/jobs/a/run-on", {"agents": ["agent2", "agent1", "agent2"], "env": {"A": 1}})
    assert (response.status, response.json["name"]) == (200, "a")
    assert response.headers["X-Meshcron-Run"] == cluster.rows[0].run_id
    command, _ = cluster.commands[0]
    assert isinstance(command, RunJob)
    assert (command.on, command.env) == (("agent2", "agent1"), {"A": "1"})


@pytest.mark.parametrize("agents", [None, [], [""], "agent1", [1], {"agent1": True}])
def test_a_request_to_run_a_job_on_named_machines_needs_a_valid_list_of_names(
    admin: Client, cluster: FakeCluster, agents: Any
) -> None:
    """The `run-on` endpoint must not accept a missing or empty list, or the job would run on every machine."""
    cluster.add_job("a")
    response = admin("POST", "/v1/jobs/a/run-on", {"agents": agents})
    assert response.status == 400
    assert response.error["field"].startswith("agents")
    assert not cluster.commands


def test_operator_may_run_a_job_only_on_machines_that_match_its_tags(admin: Client, cluster: FakeCluster) -> None:
    """The editor of a job decides through its tags where operators may run it. Editors may choose any machine."""
    cluster.add_job("web", tags={"role": "web:1"})
    cluster.add_job("db", tags={"role": "db"})
    operator = Client(admin.port, SECRETS["operator"])
    assert operator("POST", "/v1/jobs/web/run-on", {"agents": ["agent2"]}).status == 200
    refused = operator("POST", "/v1/jobs/db/run-on", {"agents": ["agent2"]})
    assert (refused.status, refused.error["code"]) == (403, "forbidden")
    assert Client(admin.port, SECRETS["editor"])("POST", "/v1/jobs/db/run-on", {"agents": ["agent2"]}).status == 200


@pytest.mark.parametrize(
    ("where", "tags", "on"),
    [
        ({"all": True}, None, ()),
        ({"tags": {"role": "web:1"}}, {"role": "web:1"}, ()),
        ({"agents": ["agent2"]}, {"meshcron.host": "agent2"}, ("agent2",)),
        ({"agents": ["agent2", "agent1"]}, {"meshcron.host": "agent2,agent1"}, ("agent2", "agent1")),
    ],
)
def test_the_exec_endpoint_runs_a_command_as_a_hidden_job_on_the_selected_machines(
    admin: Client, cluster: FakeCluster, where: Any, tags: Any, on: Any
) -> None:
    """The endpoint stores a one-off command as a job. The job's tags name the selected machines, so running it again
    cannot reach other machines."""
    response = admin("POST", "/v1/exec", {"command": "/usr/bin/df -h", "timeout": "10m", "env": {"A": 1}, **where})
    assert response.status == 200
    assert response.headers["X-Meshcron-Run"] == cluster.rows[0].run_id
    (put, _), (run, _) = cluster.commands
    assert isinstance(put, PutJob)
    assert isinstance(run, RunJob)
    assert put.job.name == run.name == response.json["name"]
    assert put.job.name.startswith("exec-df-")
    assert (put.job.listed, put.job.schedule, put.job.command) == (False, "@manually", "/usr/bin/df -h")
    assert (put.job.tags, put.job.env, put.job.timeout_us, run.on) == (tags, {"A": "1"}, 600 * SECOND_US, on)


@pytest.mark.parametrize(
    ("command", "program"),
    [
        ("PGPASSWORD=hunter2 psql", ""),
        ("PGPASSWORD='a hunter2' psql", ""),
        ("KEY=ab/hunter2; deploy", ""),
        ("'PGPASSWORD=hunter2' psql", ""),
        ("PW=$(echo hunter2) psql", ""),
        ("login<<<hunter2", "login-"),
        ("true;PW=hunter2 psql", "true-"),
        (" ./bin/run-parts --password=hunter2", "runparts-"),
        ("#!/bin/bash\nPW=hunter2", "bash-"),
    ],
)
def test_the_name_of_a_one_off_command_has_only_its_program(admin: Client, command: str, program: str) -> None:
    name = admin("POST", "/v1/exec", {"command": command, "all": True}).json["name"]
    assert name[:-8] == f"exec-{program}"


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({"all": True}, "command"),
        ({"command": "ls"}, "agents"),
        ({"command": "ls", "all": False}, "agents"),
        ({"command": "ls", "all": "yes"}, "all"),
        ({"command": "ls", "all": True, "tags": {"role": "web"}}, "agents"),
        ({"command": "ls", "tags": {"role": "nobody's"}}, "tags"),
        ({"command": "ls", "tag": {"role": "web"}, "all": True}, "tag"),
        ({"command": ["ls"], "all": True}, "command"),
    ],
)
def test_ambiguous_or_invalid_exec_request_runs_nothing(
    admin: Client, cluster: FakeCluster, body: Any, field: str
) -> None:
    """`/v1/exec` runs a one-off command. A misunderstood request could do harm on every machine, so it is rejected."""
    response = admin("POST", "/v1/exec", body)
    assert (response.status, response.error["field"]) == (400, field)
    assert not cluster.commands


def test_exec_needs_the_editor_role(admin: Client, cluster: FakeCluster) -> None:
    """An operator may only run commands that others have defined."""
    body = {"command": "ls", "all": True}
    assert Client(admin.port, SECRETS["operator"])("POST", "/v1/exec", body).status == 403
    assert Client(admin.port, SECRETS["editor"])("POST", "/v1/exec", body).status == 200
    assert len(cluster.commands) == 2


def test_the_exec_endpoint_deletes_its_temporary_job_if_the_run_is_refused(
    admin: Client, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The endpoint first stores a one-off command as a job, and then asks the leader to run it. Here the leader
    refuses, because the chosen machine is down."""

    def refused(*_: object) -> str:
        raise Conflict("agents", "the agent 'agent2' is down")

    monkeypatch.setattr(cluster, "_run", refused)
    assert admin("POST", "/v1/exec", {"command": "ls", "agents": ["agent2"]}).status == 409
    assert [type(command) for command, _ in cluster.commands] == [PutJob, RunJob, DeleteJob]
    assert not cluster.views


@pytest.mark.parametrize("route", ["", "/run", "/run-on"])
def test_repeating_an_exec_command_needs_the_editor_role(admin: Client, cluster: FakeCluster, route: str) -> None:
    """`exec` stores its one-off command as a job, whose name every user can see in the history. An operator must not be
    able to run that job again."""
    name = admin("POST", "/v1/exec", {"command": "reboot", "all": True}).json["name"]
    cluster.commands.clear()
    path = f"/v1/jobs/{name}{route}"
    body = {"agents": ["agent1"]} if route == "/run-on" else {}
    refused = Client(admin.port, SECRETS["operator"])("POST", path, body)
    assert (refused.status, cluster.commands) == (403, [])
    assert "role editor" in refused.error["message"]
    assert Client(admin.port, SECRETS["editor"])("POST", path, body).status == 200
