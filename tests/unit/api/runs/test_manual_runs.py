"""Runs on chosen machines over HTTP."""

from __future__ import annotations

from typing import Any

import pytest

from meshcron.domain.commands import DeleteJob, PutJob, RunJob
from meshcron.domain.constants import SECOND_US
from meshcron.errors import Conflict
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster


def test_run_on_named_agents(admin: Client, cluster: FakeCluster) -> None:
    """Each agent once, with the parameters of the run; the answer is that of a usual run."""
    cluster.add_job("a")
    answer = admin("POST", "/v1/jobs/a/run-on", {"agents": ["agent2", "agent1", "agent2"], "env": {"A": 1}})
    assert (answer.status, answer.json["name"]) == (200, "a")
    assert answer.headers["X-Meshcron-Run"] == cluster.rows[0].run_id
    command, _ = cluster.commands[0]
    assert isinstance(command, RunJob)
    assert (command.on, command.env) == (("agent2", "agent1"), {"A": "1"})


@pytest.mark.parametrize("agents", [None, [], [""], "agent1", [1], {"agent1": True}])
def test_a_body_that_names_no_agent(admin: Client, cluster: FakeCluster, agents: Any) -> None:
    """It would run everywhere, which nobody asked for."""
    cluster.add_job("a")
    answer = admin("POST", "/v1/jobs/a/run-on", {"agents": agents})
    assert answer.status == 400
    assert answer.error["field"].startswith("agents")
    assert not cluster.commands


def test_an_operator_keeps_to_the_tags(admin: Client, cluster: FakeCluster) -> None:
    """The editor of a job says on which machines an operator may run it."""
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
def test_exec(admin: Client, cluster: FakeCluster, where: Any, tags: Any, on: Any) -> None:
    """A command becomes a job that no list shows, and runs at once where it was asked to. If somebody runs it again, it
    does not run on other agents."""
    answer = admin("POST", "/v1/exec", {"command": "/usr/bin/df -h", "timeout": "10m", "env": {"A": 1}, **where})
    assert answer.status == 200
    assert answer.headers["X-Meshcron-Run"] == cluster.rows[0].run_id
    (put, _), (run, _) = cluster.commands
    assert isinstance(put, PutJob)
    assert isinstance(run, RunJob)
    assert put.job.name == run.name == answer.json["name"]
    assert put.job.name.startswith("exec-df-")
    assert (put.job.listed, put.job.schedule, put.job.command) == (False, "@manually", "/usr/bin/df -h")
    assert (put.job.tags, put.job.env, put.job.timeout_us, run.on) == (tags, {"A": "1"}, 600 * SECOND_US, on)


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
def test_exec_that_is_not_clear(admin: Client, cluster: FakeCluster, body: Any, field: str) -> None:
    """Nothing runs: a misunderstood command may do harm on every machine."""
    answer = admin("POST", "/v1/exec", body)
    assert (answer.status, answer.error["field"]) == (400, field)
    assert not cluster.commands


def test_exec_needs_the_role_of_who_edits_jobs(admin: Client, cluster: FakeCluster) -> None:
    """An operator runs what others wrote."""
    body = {"command": "ls", "all": True}
    assert Client(admin.port, SECRETS["operator"])("POST", "/v1/exec", body).status == 403
    assert Client(admin.port, SECRETS["editor"])("POST", "/v1/exec", body).status == 200
    assert len(cluster.commands) == 2


def test_a_command_that_could_not_start_leaves_nothing(
    admin: Client, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader refuses an agent that is down, after the job was stored."""

    def refused(*_: object) -> str:
        raise Conflict("agents", "the agent 'agent2' is down")

    monkeypatch.setattr(cluster, "_run", refused)
    assert admin("POST", "/v1/exec", {"command": "ls", "agents": ["agent2"]}).status == 409
    assert [type(command) for command, _ in cluster.commands] == [PutJob, RunJob, DeleteJob]
    assert not cluster.views


@pytest.mark.parametrize("route", ["", "/run", "/run-on"])
def test_repeating_a_command_needs_the_role_of_exec(admin: Client, cluster: FakeCluster, route: str) -> None:
    """The history shows the name of a one-off command to everybody."""
    name = admin("POST", "/v1/exec", {"command": "reboot", "all": True}).json["name"]
    cluster.commands.clear()
    path, body = f"/v1/jobs/{name}{route}", {"agents": ["agent1"]}
    refused = Client(admin.port, SECRETS["operator"])("POST", path, body)
    assert (refused.status, cluster.commands) == (403, [])
    assert "role editor" in refused.error["message"]
    assert Client(admin.port, SECRETS["editor"])("POST", path, body).status == 200
