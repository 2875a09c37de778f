"""Beside an agent of 0.5.0, a working day is refused, and a job that names its logical date gets a warning."""

from contextlib import closing

import pytest

from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster
from tests.released.releases import R_3BABC4DC, OldAgent

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("release", [R_3BABC4DC], indirect=True, ids=str)]


def test_what_the_old_machine_cannot_do_is_refused_or_gets_a_warning(tmp_path, old_build):
    with closing(RealCluster(tmp_path / "mixed", ["veteran", "new"])) as cluster:
        cluster.agents[0] = OldAgent(cluster["veteran"].directory, cluster.key_file, old_build)
        new = cluster["new"]
        for agent in (new, cluster["veteran"]):
            agent.spawn()  # the first start compiles the release, which is slow on a busy machine
            wait_for((agent.directory / "agent.json").exists, f"the start of {agent.name}", 3 * FORM_SECONDS)
            wait_for(lambda: new.leader_name, "a cluster", FORM_SECONDS)
        cluster.heal(1, FORM_SECONDS)
        assert cluster.leader is new

        job = {"name": "weekly", "schedule": "0 9 * * WED,LWED", "command": "load $MESHCRON_LOGICAL_DATE"}
        (warning,) = new.call("POST", "/v1/jobs", job)["warnings"]
        assert warning.startswith("MESHCRON_LOGICAL_DATE is unset until all machines")

        pay = {"name": "pay", "schedule": "0 9 LW * *", "command": "true"}
        for method, path, body in (
            ("POST", "/v1/jobs", pay),
            ("POST", "/v1/jobs", pay | {"standalone": True, "tags": {"meshcron.host": "new"}}),
            ("POST", "/v1/apply", {"jobs": [pay]}),
            ("PATCH", "/v1/jobs/weekly", {"schedule": "0 9 1,15w * *"}),
        ):
            response = new.client(method, path, body)
            assert (response.status, "upgrade veteran" in str(response.json)) == (409, True), response.json
        refused = cli("add", "--data-dir", new.directory, "pay", pay["schedule"], "--one", "--", "true", code=2)
        assert "upgrade veteran" in refused
        assert new.jobs() == ["weekly"]
