"""Beside an agent of 0.4.0, no job runs for a past time, because that agent would run it for today."""

from contextlib import closing

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster
from tests.released.releases import R_CC49A8D4, OldAgent

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("release", [R_CC49A8D4], indirect=True, ids=str)]


@pytest.mark.parametrize("leader", ["veteran", "new"])
def test_a_past_time_is_refused_with_the_name_of_the_old_machine(tmp_path, old_build, leader):
    with closing(RealCluster(tmp_path / "mixed", ["veteran", "new"])) as cluster:
        cluster.agents[0] = OldAgent(cluster["veteran"].directory, cluster.key_file, old_build)
        for agent in sorted(cluster.agents, key=lambda one: one.name != leader):
            agent.spawn()  # the first start compiles the release, which is slow on a busy machine
            wait_for((agent.directory / "agent.json").exists, f"the start of {agent.name}", 3 * FORM_SECONDS)
            wait_for(lambda: cluster[leader].leader_name, "a cluster", FORM_SECONDS)
        cluster.heal(1, FORM_SECONDS)
        assert cluster.leader is cluster[leader]
        new = cluster["new"]
        new.add("export")
        new.call("POST", "/v1/jobs/export/run")
        [earlier] = wait_for(lambda: {one["run_id"] for one in new.executions("export")}, "a run")
        wait_for(lambda: new.client("GET", f"/v1/runs/{earlier}").headers["X-Meshcron-Over"] == "true", "its end")
        child = {"name": "child", "command": "true", "parent_job": "export", "parameters": ["DAY"]}
        for path, body in (
            ("/v1/jobs/export/run-as-of", {"time": "2026-01-06T02:00:00Z"}),
            (f"/v1/runs/{earlier}/rerun", {}),
            ("/v1/jobs", child | {"inherit_parameters": True}),
        ):
            response = new.client("POST", path, body)
            assert (response.status, "upgrade veteran" in str(response.json)) == (409, True), response.json
        assert (new.jobs(), {one["run_id"] for one in new.executions("export")}) == (["export"], {earlier})
