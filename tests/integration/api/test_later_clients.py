"""Clients of Dkron 2 to 4 work with an agent: django-dkron, react-admin, and a provider for Terraform."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import RealAgent, environment

HERE = Path(__file__).parent

PAGE = "_end=1&_order=DESC&_sort=id&_start=0"

REACT_ADMIN_LISTS = {
    f"/v1/jobs?{PAGE}": (["b"], "2"),
    f"/v1/jobs?{PAGE}&disabled=false&q=a": (["a"], "1"),
    "/v1/jobs?id=a&id=b": (["a", "b"], "2"),
    f"/v1/jobs/a/executions?{PAGE}&job=a": ([], "0"),
    f"/v1/members?{PAGE}": (["one"], "1"),
    f"/v1/busy?{PAGE}": ([], "0"),
}
"""The lists that ra-data-json-server asks for, with the names and the total that it must get."""

TERRAFORM_JOB = {
    "name": "report",
    "schedule": "0 30 4 29 2 *",
    **dict.fromkeys(("owner", "owner_email", "timezone", "parent_job", "concurrency"), ""),
    "disabled": False,
    "retries": 0,
    "tags": {"role": "web:1"},
    "dependent_jobs": [],
    "processors": {"log": {"type": "log", "forward": "true"}},
    "executor": "shell",
    "executor_config": {
        **dict.fromkeys(("mem_limit_kb", "cwd"), ""),
        "command": "echo made",
        "shell": "false",
        "timeout": "30s",
        "project": "shop",
        "allowed_exitcodes": "0",
    },
}
"""The fields that the provider bozerkins/dkron sends. Go writes a field that nobody set as its zero."""


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[RealAgent]:
    real = RealAgent(tmp_path / "data", "--tag", "role=web")
    real.start()
    yield real
    real.stop()


def run_client(agent: RealAgent, *command: str | Path, **variables: str) -> list[str]:
    """The lines that a program prints."""
    env = environment(AGENT_URL=agent.url, AGENT_TOKEN=agent.token, **variables)
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False, timeout=180)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.slow
def test_django_dkron(agent: RealAgent) -> None:
    """A site adds two jobs, changes one and deletes both. It leaves the job of somebody else alone."""
    agent.add("other")
    other = ["true", "", False]
    installed = f"{sys.prefix}/django-dkron"  # by scripts/venv
    lines = run_client(agent, sys.executable, HERE / "django_site.py", PYTHONPATH=installed)
    assert [json.loads(line) for line in lines] == [
        [["echo a", "", False], ["echo b", "a", False], other],
        [["echo a", "", False], ["echo other", "", True], other],
        [["echo other", "", True], other],
        [other],
    ]


@pytest.mark.named
def test_react_admin_itself(agent: RealAgent, tmp_path: Path) -> None:
    """Needs node, and fetches 90 MB with npm. The real client asks for the lists that the next test replays."""
    install = ["npm", "install", "--ignore-scripts", "--no-audit", "--prefix", tmp_path, "ra-data-json-server@5.15.3"]
    subprocess.run(install, check=True, timeout=300)
    lines = run_client(agent, "node", HERE / "react_admin.cjs", NODE_PATH=str(tmp_path / "node_modules"))
    assert [line.removeprefix("GET ") for line in lines if "?" in line] == list(REACT_ADMIN_LISTS)


def test_requests_of_react_admin(agent: RealAgent) -> None:
    """Each record has an id, each list a total, and each error a message. A form sends the whole record back."""
    assert [agent.add(name)["id"] for name in "ab"] == ["a", "b"]
    for path, expected in REACT_ADMIN_LISTS.items():
        answer = agent.client("GET", path)
        assert ([one.get("Name", one["id"]) for one in answer.json], answer.headers["X-Total-Count"]) == expected
    edited = agent.call("GET", "/v1/jobs/a") | {"command": "false"}
    assert agent.call("PUT", "/v1/jobs/a", edited)["command"] == "false"
    assert agent.call("DELETE", "/v1/jobs/a")["id"] == "a"
    assert "job" in agent.client("GET", "/v1/jobs/a").json["message"]


def test_requests_of_terraform(agent: RealAgent) -> None:
    """Create, update, refresh and destroy. Each write must get 201, and a refresh must read what was written."""
    child = TERRAFORM_JOB | {"name": "send", "schedule": "", "parent_job": "report"}
    updated = TERRAFORM_JOB | {"retries": 2, "concurrency": "forbid", "dependent_jobs": ["send"]}
    assert [agent.client("POST", "/v1/jobs", job).status for job in (TERRAFORM_JOB, child, updated)] == [201] * 3
    read = agent.client("GET", "/v1/jobs/report", headers={"Content-Type": "application/json"}).json
    read["executor_config"].setdefault("cwd", "")  # Go reads a missing text as empty
    assert {key: read[key] for key in updated} == updated
    for name in ("send", "report"):
        agent.call("DELETE", f"/v1/jobs/{name}")
    assert agent.jobs() == []
