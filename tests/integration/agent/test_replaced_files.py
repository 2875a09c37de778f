"""An upgrade replaces the installed files before it restarts the agent. The agent must not mix the two versions."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from meshcron.domain.model import OPEN_STATUSES
from tests.integration.agent.real_agent import ROOT, RealAgent, wait_for
from tests.integration.notify.loopback import Hook
from tests.ports import HERE, free_ports

REFUSAL = "the installed files have changed since the agent started (restart the agent)"

PAGES = "/ui /ui/jobs /ui/jobs/plain /ui/history /ui/machines /ui/settings /ui/calendars /ui/audit".split()

JOBS = {"plain": {}, "masked": {"secrets": {"PASSWORD": "variable"}}, "searched": {"fail_on_output": "error"}}


def install(package: Path) -> None:
    shutil.rmtree(package, ignore_errors=True)
    shutil.copytree(ROOT / "meshcron", package)


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[RealAgent]:
    install(tmp_path / "site/meshcron")
    (tmp_path / "site/msgspec").symlink_to(Path(msgspec.__file__).parent)  # the agent expects its libraries beside it
    (tmp_path / "site/library-1.0.dist-info").mkdir()
    real = RealAgent(tmp_path / "data", "--notify-local", HERE)
    real.start(PYTHONPATH=str(tmp_path / "site"), PYTHONSAFEPATH="1")
    yield real
    assert real.stop() == 0


def run_jobs(agent: RealAgent) -> dict[str, str]:
    """Run each job once. Returns the reason of each run, which is empty after a success."""
    reasons = {}
    for name in JOBS:
        count = len(agent.executions(name))
        agent.call("POST", f"/v1/jobs/{name}/run")
        reasons[name] = wait_for(partial(ended_runs, agent, name, count))[0]["reason"]
    return reasons


def ended_runs(agent: RealAgent, name: str, skipped: int) -> list[dict[str, Any]]:
    return [run for run in agent.executions(name)[skipped:] if run["status"] not in OPEN_STATUSES]


def test_an_agent_uses_what_it_has_loaded_and_refuses_the_rest(agent: RealAgent, tmp_path: Path) -> None:
    package = tmp_path / "site/meshcron"
    agent.call("PUT", "/v1/secrets/PASSWORD", {"value": "correct horse"})
    receiver = {"kind": "apprise", "to": f"json://{HERE}:{free_ports([HERE], 1)[0]}/", "every_job": False}
    agent.call("PUT", "/v1/notify/chat", receiver)
    for name, fields in JOBS.items():
        agent.add(name, **fields)

    install(package)  # the same version, so nothing is refused
    assert run_jobs(agent) == dict.fromkeys(JOBS, "")

    for file in package.rglob("*.*"):
        file.write_text("another version")
    refused = f"cannot be started: {REFUSAL}"
    assert run_jobs(agent) == {"plain": "", "masked": refused, "searched": refused}
    for path in (*PAGES, "/ui/static/old/style.css", "/v1/backup"):
        response = agent.client("GET", path)
        assert (path, response.status, b"another version" in response.body) == (path, 200, False)
    for path in ("/docs", "/ui/jobs/plain/edit"):
        response = agent.client("GET", path)
        assert (path, response.status, b"restart the agent" in response.body.lower()) == (path, 503, True)
    for request in (("GET", "/v1/openapi.json"), ("PUT", "/v1/calendars/days", {"text": "BEGIN:VCALENDAR\n"})):
        response = agent.client(*request)
        assert (response.status, response.error["code"]) == (503, "restart_needed")
    assert REFUSAL in agent.client("POST", "/v1/notify/chat/test", {}).body.decode()
    assert "Traceback" not in agent.log


def test_an_agent_that_has_served_nothing_yet_works_after_an_upgrade_of_a_library(agent, tmp_path):
    """Libraries import some of their modules at their first use, such as Tornado for its first connection."""
    (tmp_path / "site/library-1.0.dist-info").rename(tmp_path / "site/library-2.0.dist-info")

    agent.call("PUT", "/v1/secrets/PASSWORD", {"value": "correct horse"})
    with Hook() as webhook:
        agent.call("PUT", "/v1/notify/chat", {"kind": "webhook", "to": webhook.url})
        agent.add("fails", "false", "* * * * * *", timezone="Europe/Berlin", secrets={"PASSWORD": "variable"})
        wait_for(lambda: webhook.requests, "the alert")
    assert agent.executions("fails")[0]["exit_code"] == 1
    assert [agent.client("GET", path).status for path in ("/ui", "/metrics", "/v1/backup")] == [200] * 3
    assert agent.client("GET", "/ui/jobs/fails/edit").status == 503
    assert "Traceback" not in agent.log
