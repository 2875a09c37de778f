"""A rolling upgrade: agents of the last release and of the current build form one cluster, and no job is affected."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster, Watch
from tests.released.mixed_requests import back_up_through_each_build, pause_through_each_agent, send_through_each_agent
from tests.released.releases import OldAgent
from tests.released.replicas import assert_no_replica_diverged

SOAK_SECONDS = int(os.environ.get("MESHCRON_SOAK_SECONDS", "600"))

QUIET_SECONDS = 60
"""The time between two leader failures in the soak test."""


@pytest.fixture
def mixed(tmp_path: Path, old_build: dict[str, str]) -> Iterator[RealCluster]:
    """One agent of the last release and two current agents. The old agent has just become the leader.

    A current agent forms the cluster, because its short timers admit voters sooner. It then hands over to the old
    agent, which has a higher priority until its next start.
    """
    real = RealCluster(tmp_path / "mixed", ["old", "two", "three"])
    old = real.agents[0] = OldAgent(real.directory / "old", real.key_file, old_build)
    try:
        real["two"].start()
        wait_for(lambda: real["two"].leader_name, "a cluster")
        real["three"].spawn()
        old.start("--priority", "200")
        wait_for(lambda: old.leader_name == "old", "the hand-over to the old agent", FORM_SECONDS)
        real.heal(voters=3)
        yield real
    finally:
        real.close()


def restart(cluster: RealCluster, watch: Watch, name: str) -> None:
    """Kill an agent, and start it again after the other two have run jobs under a leader of their own."""
    agent = cluster[name]
    watch.kill(agent)
    others = [other for other in cluster.agents if other is not agent]
    wait_for(lambda: all(other.leader_name not in {"", name} for other in others), "another leader")
    watch.wait_for_more(2)
    cluster.heal()
    watch.back(agent)


@pytest.mark.slow
@pytest.mark.nightly
def test_old_and_new_agents_work_as_one_cluster_under_either_leader(mixed: RealCluster) -> None:
    """The old agent leads first, then it is killed and rejoins under a current leader. In both phases, every agent
    accepts writes. No run is missing or doubled, and all agents end with the same rows."""
    send_through_each_agent(mixed, "old-leader")
    pause_through_each_agent(mixed)
    watch = Watch(mixed, "mixed")
    watch.begin()
    restart(mixed, watch, "old")
    send_through_each_agent(mixed, "new-leader")
    watch.end()
    pause_through_each_agent(mixed)
    back_up_through_each_build(mixed)
    assert_no_replica_diverged(mixed)


@pytest.mark.named
@pytest.mark.soak
def test_a_mixed_version_cluster_survives_repeated_leader_failures(mixed: RealCluster) -> None:
    """A cluster of old and current agents runs jobs for ten minutes, while its leader is killed every minute. No run is
    missing or starts twice, and the replicas' states still agree."""
    watch = Watch(mixed, "long")
    watch.begin()
    until = time.monotonic() + SOAK_SECONDS
    while time.monotonic() < until:
        watch.wait_for_more(QUIET_SECONDS)
        restart(mixed, watch, mixed.leader.name)
    watch.end()
    assert_no_replica_diverged(mixed)
