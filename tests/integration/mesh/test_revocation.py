"""A token is revoked while a replica is out of contact with the other voters."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import three_voters
from tests.unit.api.api_client import Client

pytestmark = pytest.mark.slow


def test_a_revocation_warns_once_of_a_replica_that_accepts_the_token_until_it_is_back(tmp_path: Path) -> None:
    """The replica is stopped during the revocation. It returns while the others are frozen, so it is cut off."""
    with three_voters(tmp_path) as cluster:
        leader, (follower, absent) = cluster.leader, cluster.followers
        secrets = {
            name: leader.call("POST", "/v1/tokens", {"name": name, "role": "viewer"})["token"]
            for name in ("a", "b", "c", "kept")
        }

        def statuses_on_absent() -> list[int]:
            return [Client(absent.client.port, secrets[name])("GET", "/v1/jobs").status for name in ("b", "kept")]

        removal = meshcron("token", "rm", "a", "--data-dir", follower.directory)
        assert (removal.returncode, removal.stderr) == (0, "")
        wait_for(lambda: absent.mesh["applied_index"] == leader.mesh["applied_index"], "the replication")

        absent.stop()
        wait_for(lambda: any(member["statusText"] == "failed" for member in leader.members), "an offline member")
        removal = meshcron("token", "rm", "b", "c", "--data-dir", follower.directory)
        assert (removal.returncode, removal.stdout.count("Removed token")) == (0, 2)
        [warning] = removal.stderr.splitlines()
        assert f"cannot reach {absent.name}. A machine that runs, but is cut off, accepts a revoked token" in warning

        leader.pause()
        follower.pause()
        absent.start()
        assert statuses_on_absent() == [200, 200]
        cluster.heal()
        wait_for(lambda: statuses_on_absent() == [401, 200], "the revocation")
