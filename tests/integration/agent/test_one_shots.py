"""Each way to store an `@at` job says if its time has already run, or if a new time cancels a waiting run."""

from __future__ import annotations

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.agent.test_changes import agent
from tests.integration.agent.test_timing_warnings import WAYS, edited, passed_job
from tests.integration.cli.agent_cli import cli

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
    cli("run", "once", "--wait")
    assert is_gone(agent, "once")
