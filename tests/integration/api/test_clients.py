"""Two unmodified Dkron clients from PyPI work with an agent: pydkron 0.2.4, and dkron 0.0.5 with its command line. They
do not support tokens, but they read the file that NETRC names."""

from __future__ import annotations

import inspect
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from importlib.metadata import version
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import pytest

from tests.integration.agent.real_agent import RealAgent, wait_for

pydkron = pytest.importorskip("pydkron.client", reason="scripts/venv installs it")
dkron = pytest.importorskip("dkron", reason="scripts/venv installs it")

JOB = {
    "name": "backup",
    "schedule": "0 30 4 29 2 *",  # once in four years: the runs are those that a client asks for
    "command": "echo saved",
    "owner": "Ops team",
    "owner_email": "ops@example.org",
    "disabled": False,
    "tags": {"role": "web"},
}


@pytest.fixture(scope="module", params=["tokens in .netrc", "auth off"])
def agent(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealAgent]:
    """A real agent with the tag that JOB needs: once with tokens, and once without authentication, as old clients
    expect."""
    real = RealAgent(tmp_path_factory.mktemp("agent") / "data", "--tag", "role=web")
    real.start(*(["--auth", "off"] if request.param == "auth off" else []))
    netrc = real.directory.with_name("netrc")
    if request.param == "auth off":
        netrc.touch()
    else:
        netrc.write_text(f"machine 127.0.0.1 login meshcron password {real.token}\n")
    netrc.chmod(0o600)
    with pytest.MonkeyPatch.context() as patched:
        patched.setenv("NETRC", str(netrc))
        yield real
    real.stop()


@pytest.fixture(autouse=True)
def empty(agent: RealAgent) -> None:
    """Deletes all jobs before each test."""
    for name in agent.jobs():
        agent.call("DELETE", f"/v1/jobs/{name}")


def public_methods(kind: type) -> set[str]:
    """The public methods of a class."""
    return {name for name, _ in inspect.getmembers(kind, inspect.isfunction) if not name.startswith("_")}


def ended(executions: Callable[[], list[dict[str, Any]]], count: int = 1) -> list[dict[str, Any]]:
    """Waits until `count` executions have succeeded, and returns all executions."""
    return wait_for(lambda: [found for found in [executions()] if sum(one["success"] for one in found) == count])[0]


def test_the_dkron_client_libraries_have_the_expected_versions_and_methods() -> None:
    """This file tests third-party Dkron clients. The test fails if one of them has a public method that is not covered
    here."""
    assert (version("pydkron"), version("dkron")) == ("0.2.4", "0.0.5")
    assert public_methods(pydkron.DkronClient) == {
        *("status", "jobs", "get_job", "save_job", "run_job", "delete_job", "create_job", "get_executions", "toggle"),
    }
    assert public_methods(pydkron.DkronJob) == {"save", "marshal", "executions", "run", "delete"}
    assert public_methods(dkron.Dkron) == {
        *("get_status", "get_leader", "get_members", "get_jobs", "get_job"),
        *("apply_job", "run_job", "delete_job", "get_executions"),
    }


def hosts(agent: RealAgent) -> list[str]:
    """The hosts for pydkron: a closed port and the agent. The client tries them in any order."""
    return ["127.0.0.1:1", agent.url.removeprefix("http://")]


def test_pydkron_creates_reads_runs_toggles_and_deletes_a_job(agent: RealAgent) -> None:
    client = pydkron.DkronClient(hosts(agent))
    assert client.status()["agent"]["name"] == "one"
    assert client.jobs() == []
    client.create_job(JOB)
    [job] = client.jobs()
    assert {key: job[key] for key in JOB} == JOB
    assert (job.success_count, job.error_count, job.last_success) == (0, 0, "0001-01-01T00:00:00Z")
    assert client.get_job("backup") == job
    assert client.run_job("backup")["name"] == "backup"
    [execution] = ended(lambda: client.get_executions("backup"))
    assert (execution["output"], execution["node_name"], execution["job_name"]) == ("saved\n", "one", "backup")
    assert client.get_job("backup").success_count == 1
    assert [client.toggle("backup").disabled for _ in range(2)] == [True, False]
    assert client.delete_job("backup")["name"] == "backup"
    assert client.jobs() == []


def test_pydkron_job_objects_can_be_saved_run_and_deleted(agent: RealAgent) -> None:
    """pydkron saves a changed job by sending all its fields back, including the computed ones."""
    client = pydkron.DkronClient(hosts(agent))
    assert client.save_job(pydkron.DkronJob(client, **JOB))["name"] == "backup"
    job = client.get_job("backup")
    job.command = "echo other"
    job.retries = 2
    job.concurrency = "forbid"
    saved = job.save()
    changed = {"command": "echo other", "retries": 2, "concurrency": "forbid", "owner": "Ops team"}
    assert {key: saved[key] for key in changed} == changed
    assert json.loads(job.marshal())["command"] == "echo other"
    assert job.run()["name"] == "backup"
    assert [one["output"] for one in ended(job.executions)] == ["other\n"]
    child = client.create_job({"name": "after", "parent_job": "backup", "command": "true", "schedule": ""})
    assert client.get_job("backup").dependent_jobs == ["after"]
    assert child.delete()["name"] == "after"
    assert job.delete()["name"] == "backup"


def test_pydkron_raises_its_own_exceptions_for_error_responses(agent: RealAgent) -> None:
    client = pydkron.DkronClient(hosts(agent))
    for call in (client.get_job, client.run_job, client.delete_job, client.get_executions, client.toggle):
        with pytest.raises(pydkron.DkronJobNotFound):
            call("nobody")
    with pytest.raises(pydkron.DkronClientException, match="status=400"):
        client.create_job(JOB | {"schedule": "61 * * * *"})
    assert client.jobs() == []


def test_every_method_of_the_dkron_library_works(agent: RealAgent) -> None:
    client = dkron.Dkron(["http://127.0.0.1:1", agent.url])
    assert client.get_status()["agent"]["name"] == "one"
    assert client.get_members() == [client.get_leader() | {"load": ANY}]
    assert client.get_jobs() == []
    job = client.apply_job(JOB)
    assert {key: job[key] for key in JOB} == JOB
    assert client.get_job("backup") == job
    assert client.get_jobs() == [job]
    client.run_job("backup")
    [execution] = ended(lambda: client.get_executions("backup"))
    assert (execution["output"], execution["node_name"]) == ("saved\n", "one")
    again = client.get_job("backup") | {"command": "echo again"}
    assert client.apply_job(again)["command"] == "echo again"
    assert client.delete_job("backup")["name"] == "backup"
    for call in (client.get_job, client.run_job, client.delete_job, client.get_executions):
        with pytest.raises(dkron.DkronException, match="code 404"):
            call("backup")
    with pytest.raises(dkron.DkronException, match=r"code 400.*schedule"):
        client.apply_job(JOB | {"schedule": "61 * * * *"})


@pytest.fixture
def dkron_cli(agent: RealAgent) -> Callable[..., str]:
    """A function that runs the command line of dkron 0.0.5 in a subprocess, and returns its output."""

    def run(*args: str, code: int = 0) -> str:
        command = [sys.executable, "-m", "dkron", *args]
        variables = os.environ | {"DKRON_HOSTS": agent.url}
        done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False, timeout=30)
        assert done.returncode == code, done
        return done.stdout

    return run


def test_the_dkron_cli_applies_reads_runs_and_deletes_a_job(
    agent: RealAgent, dkron_cli: Callable[..., str], tmp_path: Path
) -> None:
    file = tmp_path / "backup.json"
    file.write_text(json.dumps(JOB))
    assert json.loads(dkron_cli("get", "status"))["agent"]["name"] == "one"
    assert json.loads(dkron_cli("get", "members")) == [json.loads(dkron_cli("get", "leader")) | {"load": ANY}]
    assert dkron_cli("apply", "job", str(file)) == f"Processed: {file}\n"
    [job] = json.loads(dkron_cli("get", "jobs"))
    assert {key: job[key] for key in JOB} == JOB
    assert json.loads(dkron_cli("get", "job", "backup")) == job
    dkron_cli("run", "backup")
    [execution] = ended(lambda: json.loads(dkron_cli("get", "executions", "backup")))
    assert execution["output"] == "saved\n"
    dkron_cli("delete", "job", "backup")
    assert json.loads(dkron_cli("get", "jobs")) == []
    assert "code 404" in dkron_cli("get", "job", "backup", code=1)
    assert "code 404" in dkron_cli("delete", "job", "backup", code=1)
    assert "code 404" in dkron_cli("run", "backup", code=1)


def test_jobs_exported_by_the_dkron_cli_can_be_applied_unchanged(
    agent: RealAgent, dkron_cli: Callable[..., str], tmp_path: Path
) -> None:
    """This is how the client moves jobs to another cluster: it exports each job to a file, and applies the files."""
    full = JOB | {
        "name": "full", "timezone": "Europe/Berlin", "retries": 3, "concurrency": "forbid", "timeout": "1m30s",
        "env": {"A": "1"}, "metadata": {"team": "ops"}, "starts_at": "2030-01-01T00:00:00Z", "disabled": True,
    }  # fmt: skip
    for job in (JOB, full):
        agent.call("POST", "/v1/jobs", job)
    before = agent.call("GET", "/v1/jobs")
    dkron_cli("export", str(tmp_path))
    files = sorted(map(str, tmp_path.glob("*.json")))
    assert [Path(file).stem for file in files] == ["backup", "full"]
    for name in agent.jobs():
        agent.call("DELETE", f"/v1/jobs/{name}")
    dkron_cli("apply", "job", *files)
    assert agent.call("GET", "/v1/jobs") == before
