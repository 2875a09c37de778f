"""The life of a job in Firefox, from signing in to killing its run."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.browser.firefox import Firefox
from tests.integration.agent.real_agent import RealAgent, until_there

pytestmark = [pytest.mark.browser, pytest.mark.named]


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[RealAgent]:
    running = RealAgent(tmp_path / "data")
    running.start()
    yield running
    running.stop()


def test_a_user_signs_in_adds_and_edits_a_job_and_kills_its_run(
    firefox: Firefox, agent: RealAgent, tmp_path: Path
) -> None:
    firefox.open(f"{agent.url}/ui/")
    firefox.type("[name=token]", agent.token)
    firefox.click_and_load("//button[.='Sign in']")

    firefox.click_and_load("//a[normalize-space()='New job']")
    firefox.fill("[name=name]", "backup")
    firefox.fill("[name=command]", "echo draft")
    firefox.fill("[name=schedule]", "30 2 29 2 *")
    firefox.wait_for_text("#preview", "At 02:30")
    firefox.click_and_load("//button[.='Create job']")
    assert agent.call("GET", "/v1/jobs/backup")["command"] == "echo draft"

    go_on = tmp_path / "go-on"
    command = rf"echo begun; {until_there(go_on)}; printf '\033[32mcopied\033[0m\n'; sleep 60"
    firefox.click_and_load("//a[normalize-space()='Edit']")
    firefox.fill("[name=command]", command)
    firefox.click_and_load("//button[.='Save']")
    saved = agent.call("GET", "/v1/jobs/backup")
    assert (saved["command"], saved["schedule"]) == (command, "30 2 29 2 *")

    firefox.back()
    assert firefox.url == f"{agent.url}/ui/jobs/backup/edit"
    assert firefox.value("[name=command]") == command
    firefox.forward()

    firefox.click_and_load("//button[normalize-space()='Run now']")
    firefox.wait_for_text(".log[data-follow] #L1", "begun")
    firefox.evaluate("document.isSamePage = true")
    go_on.touch()
    firefox.wait_for_text("#L2 .f2", "copied")
    assert firefox.evaluate("document.isSamePage")

    firefox.click_and_load("//button[.='Kill']")
    firefox.click_and_load("//button[.='Kill run']")
    firefox.wait_for_text(".lead", "Killed ")
    assert [execution["status"] for execution in agent.executions("backup")] == ["killed"]
