"""Waiting for a run in a cluster with an agent of 0.4.0, which has no route for a run's result."""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster
from tests.integration.mesh.test_run_results import job_token
from tests.programs import needs
from tests.released.releases import R_CC49A8D4, OldAgent
from tests.unit.api.api_client import Client
from tests.unit.test_scripts import run

pytestmark = [pytest.mark.slow, needs("curl"), pytest.mark.parametrize("release", [R_CC49A8D4], indirect=True, ids=str)]


def test_current_agents_report_the_result_under_an_old_leader(tmp_path: Path, old_build: dict[str, str]) -> None:
    with closing(RealCluster(tmp_path / "mixed", ["old", "follower", "worker"])) as cluster:
        old = cluster.agents[0] = OldAgent(cluster.directory / "old", cluster.key_file, old_build)
        cluster["worker"].flags += ("--voter", "never")
        old.spawn("--priority", "200")  # its first start compiles the release, which is slow on a busy machine
        wait_for((old.directory / "agent.json").exists, "the start of the old agent", 3 * FORM_SECONDS)
        wait_for(lambda: old.leader_name, "a cluster", FORM_SECONDS)
        cluster.heal(voters=1)
        old.add("deploy", "exit 7")
        token = job_token(cluster["follower"], "deploy")
        editor = cluster["follower"].call("POST", "/v1/tokens", {"name": "editor", "role": "editor"})["token"]

        refused = run("job-run", "--wait", "deploy", MESHCRON_URL=old.url, MESHCRON_TOKEN=token)
        assert (refused.returncode, "upgrade" in refused.stderr, old.executions("deploy")) == (4, True, [])
        for agent in cluster.agents[1:]:
            done = run("job-run", "--wait", "deploy", MESHCRON_URL=agent.url, MESHCRON_TOKEN=token)
            assert done.returncode == 7, done.stderr
            response = Client(agent.client.port, token)("POST", "/v1/jobs/deploy?wait=20")
            assert (response.json["status"], response.headers["X-Meshcron-Over"]) == ("failed", "true")
            added = run("job-add", "--short", "b", "@daily", "true", MESHCRON_URL=agent.url, MESHCRON_TOKEN=editor)
            assert (added.returncode, json.loads(added.stdout)["name"]) == (0, "b")
            assert Client(agent.client.port, editor)("POST", "/v1/pause", {"job": "deploy"}).status == 400
        assert cluster.leader is old
