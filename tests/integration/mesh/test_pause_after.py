"""`--pause-after` in a real cluster."""

from __future__ import annotations

import pytest

from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import until_another_leads

pytestmark = pytest.mark.slow


def fail(agent, errors):
    agent.call("POST", "/v1/jobs/sync/run")
    wait_for(lambda: agent.call("GET", "/v1/jobs/sync")["error_count"] == errors, "the failure")
    return agent.call("GET", "/v1/jobs/sync")["paused_by"]


def test_a_new_leader_keeps_counting_the_failures_after_which_a_job_is_paused(cluster):
    old = cluster.leader
    agent = next(one for one in cluster.agents if one is not old)
    data_dir = ("--data-dir", agent.directory)
    cli("add", "sync", "@yearly", "--agent", agent.directory.name, "--pause-after", 2, *data_dir, "--", "exit 7")
    assert fail(agent, 1) == ""
    old.kill()
    until_another_leads(cluster, old.name)
    assert fail(agent, 2) == "meshcron after 2 failed runs in a row"
    assert "paused after 2 failed runs in a row" in cli("ls", *data_dir)
    assert b"paused after 2 failed runs in a row" in agent.client("GET", "/ui").body
    record = wait_for(lambda: agent.call("GET", "/v1/audit?action=job.pause"), "the audit record")[0]
    assert (record["who"], record["name"], record["detail"]) == ("meshcron", "sync", "after 2 failed runs in a row")
    run_id = agent.executions("sync")[0]["run_id"]
    assert b"<pre>exit 7</pre>" in agent.client("GET", f"/ui/runs/{run_id}").body
    assert "Resumed" in cli("resume", "sync", *data_dir)
    assert fail(agent, 3) == ""
    agent.call("DELETE", "/v1/jobs/sync")
    cluster.heal()
