"""Each way to store an `@at` job says if its time has already run, or if a new time cancels a waiting run."""

from __future__ import annotations

import html
import re

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.agent.test_change_warnings import signed_in
from tests.integration.agent.test_changes import agent
from tests.integration.agent.test_timing_warnings import WAYS, edited, passed_job
from tests.integration.cli.agent_cli import cli
from tests.unit.web.job_form import fields
from tests.unit.web.reading import page

__all__ = ["agent", "cli"]


def is_gone(agent, name):
    return agent.client("GET", f"/v1/jobs/{name}").status == 404


@pytest.mark.parametrize("way", ["post", "apply", "restore"])
def test_an_ephemeral_job_that_is_stored_again_does_not_run_again(agent, way, tmp_path):
    job = passed_job(f"again-{way}", command=f"echo ran >> {tmp_path}/runs", shell=True, ephemeral=True)
    assert "already run" not in str(agent.call("POST", "/v1/jobs", job).get("warnings"))
    wait_for(lambda: is_gone(agent, job["name"]), "the deletion")

    if way == "restore":
        warning = agent.client("POST", "/v1/restore", [job]).headers["X-Meshcron-Warning"]
    else:
        warning = str(agent.call("POST", *(("/v1/jobs", job) if way == "post" else ("/v1/apply", {"jobs": [job]}))))
    assert "has already run for this time" in warning
    stored = agent.call("GET", f"/v1/jobs/{job['name']}")
    assert (stored["next"], agent.call("GET", f"/v1/jobs/{job['name']}/executions")) == ("0001-01-01T00:00:00Z", [])
    assert (tmp_path / "runs").read_text() == "ran\n"


@pytest.mark.parametrize("way", WAYS)
def test_a_new_time_says_that_it_cancels_the_retry(agent, way):
    job = passed_job(f"moved-{way}", command="false", retries=1, retry_delay="1h")
    agent.call("POST", "/v1/jobs", job)
    path = f"/v1/jobs/{job['name']}/executions"
    wait_for(lambda: [one["status"] for one in agent.call("GET", path)] == ["failed"], "the first attempt")

    same_time = {"schedule": job["schedule"].replace("Z", "+00:00")}
    dry_run = agent.call("POST", "/v1/apply", {"jobs": [job | same_time], "dry_run": True})
    assert (dry_run["changes"][0]["action"], "the new time cancels" in str(dry_run)) == ("change", False)
    assert "the new time cancels" in edited(agent, way, job, {"schedule": "@at 2098-01-01T00:00:00Z"})
    assert "the new time cancels" not in edited(agent, way, job, {"schedule": "@at 2099-01-01T00:00:00Z"})
    assert sorted(one["status"] for one in agent.call("GET", path)) == ["failed", "skipped"]


def test_run_wait_succeeds_if_its_run_has_deleted_the_job(agent, cli):
    agent.call("POST", "/v1/jobs", {"name": "once", "schedule": "@manually", "command": "true", "ephemeral": True})
    assert "warning" not in cli("run", "once", "--wait").stderr
    assert is_gone(agent, "once")


LATER = "@at 2099-01-01T00:00:00Z"
CANCELS = "a success deletes it and cancels its run at 2099-01-01 00:00 UTC"


def test_each_manual_run_of_an_ephemeral_job_before_its_time_warns_once(agent, cli):
    assert cli("add", "early", LATER, "--ephemeral", "--run-now", "--", "false").stderr.count(CANCELS) == 1
    wait_for(lambda: agent.call("GET", "/v1/jobs/early")["error_count"], "the first run")
    (failed,) = agent.call("GET", "/v1/jobs/early/executions")
    assert cli("run", "early", "--again", failed["run_id"], "--wait", code=1).stderr.count(CANCELS) == 1
    assert CANCELS not in cli("run", "early", "--as-of", "2020-01-01T00:00Z", "--wait", code=1).stderr  # a backfill
    assert CANCELS not in cli("set", "early", "--", "true").stderr
    messages = cli("run", "early", "--wait").stderr
    assert (messages.count(CANCELS), '"meshcron exec"' in messages, is_gone(agent, "early")) == (1, True, True)


def test_a_manual_run_that_cancels_nothing_has_no_warning(cli):
    cli("add", "kept", LATER, "--", "true")
    cli("add", "disabled", LATER, "--ephemeral", "--disabled", "--", "true")
    cli("add", "parent", LATER, "--ephemeral", "--", "true")
    cli("add", "child", "--parent", "parent", "--", "true")
    assert [cli("run", name).stderr for name in ("kept", "disabled", "parent")] == ["", "", ""]


@pytest.mark.parametrize("path", ["/ui/jobs/asked", "/ui/jobs", "/ui/jobs/asked/edit"])
def test_each_button_asks_before_it_runs_an_ephemeral_job_early(agent, cli, path):
    cli("add", "asked", LATER, "--ephemeral", "--", "true")
    browser = signed_in(agent)
    form = fields(page(browser, "/ui/jobs/asked/edit"))
    question = browser.post(path, **form | {"do": "run", "pick": "asked"} | ({} if "edit" in path else {"on": ""}))
    assert CANCELS in question.body.decode()
    assert agent.call("GET", "/v1/jobs/asked/executions") == []

    url, inputs = re.findall(r'(?s)class="confirm" method="post" action="(.*?)"(.*?)</form>', question.body.decode())[0]
    browser.post(html.unescape(url), re.findall(r'name="(\w+)" value="(.*?)"', inputs))
    wait_for(lambda: is_gone(agent, "asked"), "the deletion")


def test_the_refusal_to_repeat_a_run_names_the_command_that_cancels_its_retry(agent, cli):
    agent.call("POST", "/v1/jobs", passed_job("retried", command="false", retries=1, retry_delay="1h"))
    path = "/v1/jobs/retried/executions"
    wait_for(lambda: [one["status"] for one in agent.call("GET", path)] == ["failed"], "the first attempt")
    repeat = ("run", "retried", "--again", agent.call("GET", path)[0]["run_id"], "--only-failed")
    cli(*cli(*repeat, code=2).stderr.partition("or: meshcron ")[2].split())
    assert "Started" in cli(*repeat).stdout
