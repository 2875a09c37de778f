"""An agent of 0.7.0 follows every recovery, so the current agents of its cluster must do the same."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster
from tests.integration.mesh.removals import recover_unplugged, remove
from tests.released.releases import R_DE51C23F, OldAgent


@pytest.mark.slow
@pytest.mark.named
@pytest.mark.parametrize("removed", ["old", "three"])
@pytest.mark.parametrize("release", [R_DE51C23F], indirect=True, ids=str)
def test_a_mixed_cluster_stays_whole_after_the_recovery_of_a_removed_machine(
    tmp_path: Path, old_build: dict[str, str], removed: str
) -> None:
    with closing(RealCluster(tmp_path / "mixed", ["old", "two", "three"])) as cluster:
        cluster.agents[0] = OldAgent(cluster.directory / "old", cluster.key_file, old_build)
        cluster["two"].start()
        wait_for(lambda: cluster["two"].leader_name, "a cluster")
        cluster.heal(3, FORM_SECONDS)
        cluster.leader.add("job")
        wait_for(cluster[removed].jobs, "the job")
        remove(cluster, cluster[removed])
        recover_unplugged(cluster, cluster[removed])
        cluster.heal(3, FORM_SECONDS)
        assert [(one.jobs(), one.mesh["generation"]) for one in cluster.agents] == [(["job"], 1)] * 3
