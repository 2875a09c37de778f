"""Standalone jobs in a cluster with an agent of release af03d821: before its upgrade, after it, and after
a downgrade."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshcron.formats.protocol import UNASKED
from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import wait_for
from tests.integration.agent.ticks import Ticks
from tests.integration.mesh.real_cluster import FORM_SECONDS, MeshAgent, RealCluster
from tests.released.releases import R_AF03D821, OldAgent

pytestmark = [pytest.mark.named, pytest.mark.parametrize("release", [R_AF03D821], indirect=True, ids=str)]

WORKER = ("--voter", "never")


def test_standalone_jobs_need_every_machine_to_be_upgraded(tmp_path: Path, old_build: dict[str, str]) -> None:
    """Adding a standalone job fails with an error that names the old worker. Once upgraded, the worker runs the job.
    After a downgrade, it reports that its protocol is too old."""
    cluster = RealCluster(tmp_path / "mixed", ["new", "veteran"])
    new, directory = cluster["new"], cluster["veteran"].directory
    old = cluster.agents[1] = OldAgent(directory, cluster.key_file, old_build, *WORKER)
    try:
        old.spawn()
        cluster.heal(1, FORM_SECONDS)
        add = ("add", "tick", "@daily", "--agent", "new", "--standalone", "--data-dir", new.directory, "--", "true")
        assert "upgrade veteran" in cli(*add, code=2)
        several = ("add", "tick", "@daily; 0 12 * * *", "--data-dir", new.directory, "--", "true")
        assert "upgrade veteran" in cli(*several, code=2)  # it could not parse the schedule either
        assert new.jobs() == []

        assert old.stop() == 0
        upgraded = cluster.agents[1] = MeshAgent(directory, cluster.key_file, *WORKER)
        cluster.heal()
        ticks = Ticks(new, tmp_path / "ticks")
        ticks.begin(standalone=True, tags={"meshcron.host": "veteran"})
        ticks.wait_for_reports()

        assert upgraded.stop() == 0
        cluster.agents[1] = old
        old.spawn()
        wait_for(lambda: "this agent only 4" in old.log or not old.running, "a refusal")
        assert f"protocol {UNASKED}, this agent only 4" in old.log
        assert "Traceback" not in old.log
        assert list(directory.glob("set-aside*")) == []
    finally:
        cluster.close()
