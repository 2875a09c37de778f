"""Beside an agent of 0.8.0, a rollback of the only voter is not noticed, and both agents continue as they did."""

from __future__ import annotations

from contextlib import closing

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster
from tests.integration.mesh.rollbacks import roll_back, take_snapshot
from tests.integration.mesh.test_adoption import wait_until_ready
from tests.released.releases import R_C02FFA9B, OldAgent


@pytest.mark.slow
@pytest.mark.named
@pytest.mark.parametrize("old", ["voter", "replica"])
@pytest.mark.parametrize("release", [R_C02FFA9B], indirect=True, ids=str)
def test_a_mixed_cluster_keeps_its_protocol_and_runs_jobs_after_a_rollback(tmp_path, old_build, old):
    with closing(RealCluster(tmp_path / "mixed", ["voter", "replica"])) as cluster:
        cluster.agents[cluster.names.index(old)] = OldAgent(cluster.directory / old, cluster.key_file, old_build)
        voter, replica = cluster.agents
        voter.start()
        wait_until_ready(voter)
        cluster.heal(voters=1, seconds=FORM_SECONDS)
        voter.add("job", tags={"meshcron.host": "replica"})
        snapshot = take_snapshot(voter)
        wait_until_ready(voter)
        voter.add("newer")
        wait_for(lambda: "newer" in replica.jobs(), "the replica's copy")
        replica.stop()  # or it may take the voter for a copy, in either version
        roll_back(voter, snapshot)
        cluster.heal(voters=1, seconds=FORM_SECONDS)
        voter.call("POST", "/v1/jobs/job/run")
        wait_for(lambda: [run["success"] for run in voter.executions("job")] == [True], "the run", FORM_SECONDS)
        assert (voter.mesh["protocol"], list(replica.directory.glob("set-aside-*"))) == (11, [])
