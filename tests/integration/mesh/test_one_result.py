"""What children, clients and a real receiver learn of a run on three agents."""

from __future__ import annotations

import json
import time
from datetime import UTC, datetime

import pytest

from tests.integration.agent.real_agent import meshcron, until_there, wait_for
from tests.integration.mesh.real_cluster import three_voters
from tests.integration.notify.loopback import Hook

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with three_voters(tmp_path_factory.mktemp("one-result"), "--notify-local", "127.0.0.1") as real:
        yield real


def subscribe(agent, hook, job):
    """Add a webhook and a Healthchecks check, and return the field that makes a job notify them."""
    for kind in ("webhook", "ping"):
        receiver = {"name": f"{kind}-{job}", "kind": kind, "to": f"{hook.url}/{kind}", "every_job": False}
        agent.call("POST", "/v1/notify", receiver)
    return {"to": [f"webhook-{job}", f"ping-{job}"]}


def events(hook):
    return [
        one for request in hook.requests if request.path == "/webhook" for one in json.loads(request.body)["notices"]
    ]


def received(hook):
    """Return the webhook's event types, and the paths of the pings."""
    return [one["occasion"] for one in events(hook)], [one.path for one in hook.requests if one.path != "/webhook"]


def statuses(agent, job):
    return sorted(execution["status"] for execution in agent.executions(job))


def test_a_slow_success_does_not_clear_a_newer_failure(cluster, tmp_path):
    agent, release = cluster.leader, tmp_path / "release"
    command = f"if mkdir {tmp_path}/slow; then {until_there(release)}; else mkdir {tmp_path}/failed && exit 7; fi; true"
    with Hook() as hook:
        agent.add("sync", command, tags={"role": "db"}, notify=subscribe(agent, hook, "sync"))
        agent.call("POST", "/v1/jobs/sync/run")
        wait_for((tmp_path / "slow").exists, "the slow run")
        assert agent.call("POST", "/v1/jobs/sync/run?wait=30")["status"] == "failed"
        wait_for(lambda: received(hook) == (["failure"], ["/ping/fail"]), "the alerts")
        release.touch()
        wait_for(lambda: statuses(agent, "sync") == ["failed", "success"], "the slow success")
        job = agent.call("GET", "/v1/jobs/sync")
        assert (job["status"], job["health"]["status"], job["health"]["needs_attention"]) == ("success", "failed", True)

        newest = agent.client("POST", "/v1/jobs/sync/run?wait=30").headers["X-Meshcron-Run"]
        wait_for(lambda: received(hook) == (["failure", "recovery"], ["/ping/fail", "/ping"]), "the recovery")
        assert events(hook)[-1]["run_id"] == newest


def test_a_child_starts_once_when_its_parent_has_succeeded_on_each_server(cluster, tmp_path):
    agent, log = cluster.leader, tmp_path / "children"
    server = cluster.followers[0]
    here = {"meshcron.host": agent.name}
    with Hook() as hook:
        agent.add("dump", notify=subscribe(agent, hook, "dump"))
        for child, when in {"upload": "success", "rescue": "failure"}.items():
            agent.add(child, f"echo {child} $MESHCRON_PARENT_STATUS >>{log}", parent_job="dump", when=when, tags=here)
        server.kill()
        wait_for(lambda: any(member["statusText"] == "failed" for member in agent.members), "the offline server")

        due = datetime.fromtimestamp(int(time.time()) + 3, UTC)
        agent.call("PATCH", "/v1/jobs/dump", {"schedule": f"@at {due:%FT%TZ}"})
        wait_for(lambda: statuses(agent, "dump") == ["success", "success", "waiting"], "the online machines")
        run_id = agent.executions("dump")[0]["run_id"]
        assert agent.call("GET", f"/v1/runs/{run_id}/result?wait=1")["over"] is False
        assert (agent.executions("upload"), hook.requests) == ([], [])
        cluster.heal()
        result = agent.call("GET", f"/v1/runs/{run_id}/result?wait=30")
        assert result == {"over": True, "status": "success", "exit_code": 0}
        wait_for(lambda: statuses(agent, "upload") == ["success"] and received(hook) == ([], ["/ping"]), "the child")

        agent, server = cluster.leader, next(one for one in cluster.followers if one is not agent)
        server.kill()
        wait_for(lambda: any(member["statusText"] == "failed" for member in agent.members), "the offline server")
        assert meshcron("run", "dump", "--wait", "--data-dir", agent.directory).returncode == 1
        wait_for(lambda: statuses(agent, "rescue") == ["success"], "the failure child")
        response = agent.client("POST", "/v1/jobs/dump/run?wait=30")
        result = agent.call("GET", f"/v1/runs/{response.headers['X-Meshcron-Run']}/result")
        assert (response.json["status"], result["status"], result["exit_code"]) == ("skipped", "skipped", 1)
        wait_for(lambda: statuses(agent, "rescue") == ["success"] * 2 and "missed" in received(hook)[0], "the alert")
    assert log.read_text().splitlines() == ["upload success", "rescue failed", "rescue failed"]
    cluster.heal()
