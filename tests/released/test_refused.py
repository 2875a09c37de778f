"""A cluster that uses a newer protocol refuses an agent of the last release."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import RealCluster
from tests.next_build import NEXT
from tests.released.releases import LAST_RELEASE, OldAgent


@pytest.mark.slow
@pytest.mark.nightly
def test_an_agent_with_an_older_protocol_is_refused_and_asked_to_upgrade(
    tmp_path: Path, old_build: dict[str, str]
) -> None:
    """An agent of the last release tries to join a cluster of `tests.next_build`. It does not become a member, and
    logs that meshcron must be upgraded on its machine."""
    real = RealCluster(tmp_path / "new", ["one"])
    real["one"].module = "tests.next_build"
    old = OldAgent(tmp_path / "old", real.key_file, old_build)
    try:
        real.start(voters=1)
        real.leader.add("first")
        wait_for(lambda: real.leader.mesh["protocol"] == NEXT.protocol, "the newer protocol")
        old.spawn()
        refusal = f"this agent only {LAST_RELEASE.protocol}; upgrade meshcron on its machine"
        wait_for(lambda: refusal in old.log, "a refusal")
        assert [one["Name"] for one in real.leader.members] == ["one"]
    finally:
        old.kill()
        real.close()
