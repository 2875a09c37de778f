"""The actions and links of the Job, Run, History, Machines and Settings pages."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from meshcron.domain.commands import RunJob, StopRun
from tests.browser.demo import DemoCluster, served, signed_in
from tests.browser.screenshots import pages, problems
from tests.integration.agent.real_agent import wait_for

pytestmark = pytest.mark.browser

without_script = pytest.mark.parametrize("page", [False], ids=["no script"], indirect=True)


def press(page, name):
    with page.expect_navigation():
        page.get_by_role("button", name=name, exact=True).click()


@without_script
def test_a_user_navigates_between_the_runs_of_chained_jobs_and_then_deletes_the_jobs(page, agent):
    """The pages of a parent run and its child run link to each other. The parent's page shows the command that ran,
    although the job was edited since."""
    agent.add("dump", "echo version 1")
    agent.add("upload", "true", parent_job="dump")
    agent.call("POST", "/v1/jobs/dump/run?wait=20")
    wait_for(lambda: [one for one in agent.executions("upload") if one["status"] == "success"])
    dump, upload = (f"{agent.url}/ui/runs/{agent.executions(name)[0]['run_id']}" for name in ("dump", "upload"))
    agent.call("PATCH", "/v1/jobs/dump", {"command": "echo version 2"})
    agent.call("PATCH", "/v1/jobs/dump", {"retries": 1})
    page.goto(dump)
    expect(page.locator(".command")).to_have_text("Command echo version 1 The job has a different command now.")
    page.locator(".chain a", has_text="upload OK").click()
    expect(page).to_have_url(upload)
    page.locator(".facts").get_by_role("link", name="dump").click()
    expect(page).to_have_url(dump)
    for name in ("upload", "dump"):
        page.goto(f"{agent.url}/ui/jobs/{name}")
        page.locator("summary", has_text="More").click()
        press(page, "Delete")
        expect(page.get_by_role("heading", level=1)).to_have_text(f"Delete the job {name}?")
        press(page, "Delete")
    assert not {"dump", "upload"} & {job["name"] for job in agent.call("GET", "/v1/jobs")}


@without_script
def test_a_secret_of_several_lines_reaches_a_job_unchanged(page, agent):
    page.get_by_role("link", name="Settings").click()
    page.get_by_label("Secret name").fill("TYPED")
    page.get_by_label("Value").fill("first\nsecond\n")
    press(page, "Add secret")
    agent.add("reader", 'printf %s "$TYPED" | wc -c', secrets=["TYPED"])
    agent.call("POST", "/v1/jobs/reader/run?wait=20")
    assert agent.executions("reader")[0]["output"].strip() == str(len("first\nsecond\n"))
    agent.call("DELETE", "/v1/jobs/reader")
    page.reload()
    press(page, "Delete TYPED")
    press(page, "Delete")
    assert agent.call("GET", "/v1/secrets") == []


@without_script
def test_a_user_creates_an_invitation_and_pauses_a_machine(page, agent):
    page.get_by_role("link", name="Machines", exact=True).click()
    press(page, "Add a machine")
    expect(page.locator(".type")).to_contain_text(["meshcron install --invite -", "mi1-"])
    (invitation,) = agent.call("GET", "/v1/invitations")
    page.get_by_role("link", name="Done").click()
    press(page, f"Revoke invitation {invitation['id']}")
    assert agent.call("GET", "/v1/invitations") == []
    page.locator(".machines .name a").click()
    page.locator("summary", has_text="Pause").click()
    press(page, "Pause")
    agent.add("skipped-here", "true", "@every 1s")
    try:
        assert "is paused" in wait_for(lambda: agent.executions("skipped-here"))[0]["reason"]
    finally:
        agent.call("DELETE", "/v1/jobs/skipped-here")
        press(page, "Resume")
    assert agent.call("GET", "/v1/pause")["tags"] == []


@without_script
def test_a_user_sets_and_removes_the_tags_of_a_machine(page, agent):
    page.goto(f"{agent.url}/ui/machines")
    page.locator(".machines .name a").click()
    page.get_by_label("Add or change tags").fill("room='first floor' disk=ssd")
    press(page, "Set tags")
    press(page, "Remove the tag disk")
    assert agent.call("GET", "/v1/members")[0]["assigned_tags"] == {"room": "first floor"}
    press(page, "Remove the tag room")
    expect(page.locator(".tags")).not_to_contain_text("room")


@without_script
def test_the_enter_key_in_the_pause_menu_pauses_the_job(page, agent):
    agent.add("resting", "true")
    page.goto(f"{agent.url}/ui/jobs/resting")
    for name in ("More", "Pause"):
        page.locator("summary", has_text=name).click()
    page.get_by_label("Until").press("Enter")
    expect(page.locator(".notice")).to_contain_text("This job is paused")
    assert agent.executions("resting") == []
    agent.call("DELETE", "/v1/jobs/resting")


def test_a_user_can_retry_a_run_kill_a_run_and_filter_the_history_on_a_phone(chromium):
    """The browser has the screen size of a phone. The test also checks the layout of each page and menu that these
    steps open."""
    cluster = DemoCluster()
    paths, options = pages(cluster), {"bypass_csp": True, "viewport": {"width": 390, "height": 800}}
    with served(cluster) as url, signed_in(chromium, url, **options) as page:
        page.goto(paths["run"])
        press(page, "Retry failed machines")
        page.goto(paths["run-offline"])
        press(page, "Kill")
        expect(page.locator(".notice")).to_contain_text("media is offline")
        assert (problems(page), len(cluster.commands)) == ([], 1)
        press(page, "Kill run")
        retry, kill = (command for command, _ in cluster.commands)
        assert (type(retry), retry.on, type(kill)) == (RunJob, ("pve2",), StopRun)
        page.goto(paths["job-chain"])
        for menu in page.locator("main summary").all():
            menu.click()
            assert problems(page, axe=False) == []
        page.goto(paths["machines"])
        press(page, "Add a machine")
        assert problems(page) == []
        page.goto("/ui/history?job=restic-backup")
        page.get_by_label("From").fill("2030-01-12")
        page.get_by_label("To", exact=True).fill("2030-01-13")
        press(page, "Filter")
        expect(page.locator(".date")).to_have_text(["Sun 13 Jan", "Sat 12 Jan"])
