"""`meshcron rename` with a real agent."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import meshcron, until_there, wait_for
from tests.unit.api.api_client import Client
from tests.unit.web.conftest import Browser

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("jitter", [(), ("--jitter", "6h")])
def test_renaming_a_job_keeps_the_run_times_that_were_derived_from_its_name(agent, tmp_path, jitter):
    data_dir, add = ("--data-dir", agent.directory), ("H H 1 1 *", "--all", *jitter)

    def times(name):
        ticks = [one["at"] for one in agent.call("GET", f"/v1/jobs/{name}/next?count=3")]
        return agent.call("GET", f"/v1/jobs/{name}")["next"], ticks

    cli("add", "old", *add, *data_dir, "--", "true")
    before, shown = times("old"), cli("next", "old", *data_dir)
    assert cli("rename", "old", "new", *data_dir) == 'Renamed job "old" to "new".\n'
    assert (times("new"), cli("next", "new", *data_dir)) == (before, shown)
    cli("set", "new", "--retries", 1, *data_dir)
    cli("add", "new", *add, "--replace", *data_dir, "--", "date")
    assert times("new") == before
    (tmp_path / "jobs.yaml").write_text(cli("export", *data_dir))
    cli("set", "new", "--clear", "schedule-seed", *data_dir)
    assert times("new") != before
    cli("rm", "new", *data_dir)
    cli("apply", "-f", tmp_path / "jobs.yaml", *data_dir)
    assert times("new") == before
    cli("rename", "new", "newer", *data_dir)
    assert "does the same as newer" in cli("apply", "-f", tmp_path / "jobs.yaml", *data_dir, code=2)
    assert times("newer") == before


def test_renaming_a_job_does_not_break_its_current_run_its_tokens_or_its_child_jobs(agent, tmp_path):
    """A client starts a job with a token for that job, and waits for the result. Meanwhile the job is renamed. The
    client still gets the output, and the child job still runs."""
    agent.add("old", f"echo one; {until_there(tmp_path / 'go')}; echo two")
    agent.call(
        "POST", "/v1/apply", {"jobs": [{"name": "child", "command": "true", "parent_jobs": ["old"]}], "source": "git"}
    )
    secret = agent.call("POST", "/v1/tokens", {"name": "hook", "jobs": ["old"]})["token"]
    browser = Browser(agent.client.port)
    browser.send("/ui/login", token=agent.token)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(meshcron, "run", "old", "--wait", "--url", agent.url, MESHCRON_TOKEN=secret)
        wait_for(lambda: [one for one in agent.executions("old") if one["status"] == "running"], "the run")
        refused = browser.send("/ui/jobs/old/rename", new_name="child")
        assert (refused.status, b"already exists" in refused.body) == (409, True)
        assert browser.send("/ui/jobs/old/rename", new_name="new").headers["Location"] == "/ui/jobs/new"
        agent.add("old")
        (tmp_path / "go").touch()
        assert (waiting.result().returncode, waiting.result().stdout) == (0, "one\ntwo\n")
    assert [Client(agent.client.port, secret)("GET", f"/v1/jobs/{name}").status for name in ("old", "new")] == [
        403,
        200,
    ]
    wait_for(lambda: agent.call("GET", "/v1/jobs/child")["success_count"], "the run of the child")
    assert b"<pre>echo one;" in browser.get(f"/ui/runs/{agent.executions('new')[0]['run_id']}").body
    [record] = agent.call("GET", "/v1/audit?action=job.rename")
    assert (record["name"], record["detail"]) == ("new", "from old")
    assert 'change its parent_jobs there to "newer"' in cli("rename", "new", "newer", "--data-dir", agent.directory)


def test_a_renamed_monitor_keeps_its_url_and_can_still_be_edited(agent):
    data_dir = ("--data-dir", agent.directory)
    path = re.search(r"/ping/[0-9a-f-]{36}", cli("monitor", "add", "old", "H H * * *", *data_dir))[0]
    cli("rename", "old", "new", *data_dir)
    cli("set", "new", "--grace", "5m", *data_dir)
    assert agent.client("GET", path).status == 200
    assert agent.call("GET", "/v1/jobs/new")["success_count"] == 1
