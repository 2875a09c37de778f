"""A rolling upgrade: agents of the last release and of the current build form one cluster, and no job is affected."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster, Watch
from tests.released.releases import LAST_RELEASE, OldAgent
from tests.released.replicas import assert_no_replica_diverged
from tests.unit.web.conftest import Browser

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


def write_through_each_agent(cluster: RealCluster, label: str) -> None:
    """Create a job through each agent, and wait until all agents return all of these jobs."""
    settings = {"schedule": "@manually", "command": "true", "lock": "db", "umask": "027"}
    jobs = {f"{label}-{agent.name}": agent for agent in cluster.agents}
    for name, agent in jobs.items():
        # The key lets the agent forward the write to the next leader, if the leader changes.
        response = agent.client("POST", "/v1/jobs", {"name": name, **settings}, {"Idempotency-Key": name})
        assert response.status == 201, response
    wait_for(lambda: all(jobs.keys() <= set(agent.jobs()) for agent in cluster.agents), "the jobs on all agents")
    for agent in cluster.agents:
        assert all(settings.items() <= agent.call("GET", f"/v1/jobs/{name}").items() for name in jobs), agent.name
        assert agent.mesh["protocol"] == LAST_RELEASE.protocol, agent.name


def pause_through_each_agent(cluster: RealCluster) -> None:
    """Send the requests of `meshcron pause` and `meshcron resume` to each agent."""
    for agent in cluster.agents:
        for path, paused in (("/v1/pause", True), ("/v1/unpause", False)):
            key = {"Idempotency-Key": f"{cluster.leader.name}-{agent.name}-{paused}"}
            response = agent.client("POST", path, {"allow_new_jobs": True}, key)
            assert (response.status, response.json["paused"]) == (200, paused), response
            assert not paused or response.json["allow_new_jobs"]
            wait_for(lambda paused=paused: {one.mesh["paused"] for one in cluster.agents} == {paused}, path)
        assert agent.mesh["protocol"] == LAST_RELEASE.protocol, agent.name


def sign_out_through_each_agent(cluster: RealCluster) -> None:
    """A copy of the cookie is refused afterwards."""
    for agent in cluster.agents:
        browser = Browser(agent.client.port)
        browser.get(agent.call("POST", "/v1/login-links")["path"])
        copy = browser.cookie
        response = browser.send("/ui/logout", form_on="/ui/jobs")
        assert (response.status, browser.cookie) == (303, "")
        browser.cookie = copy
        assert browser.get("/ui/jobs").status == 302


def tag_the_old_agent(cluster: RealCluster, label: str) -> None:
    done = meshcron("tag", "old", f"zone={label}", "--data-dir", cluster["two"].directory)
    assert done.returncode == 0, done
    wait_for(lambda: cluster["old"].call("GET", "/v1/")["tags"].get("zone") == label, "the tag on the old agent")


def back_up_through_each_build(cluster: RealCluster) -> None:
    """The cluster records each backup."""
    for agent in (cluster["old"], cluster["two"]):
        before = agent.mesh["last_backup"]
        done = meshcron("backup", cluster.directory / f"backup-of-{agent.name}", "--data-dir", agent.directory)
        assert done.returncode == 0, done
        wait_for(lambda before=before: before not in {one.mesh["last_backup"] for one in cluster.agents}, "the record")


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
def test_old_and_new_agents_work_as_one_cluster_under_either_leader(mixed: RealCluster) -> None:
    """The old agent leads first, then it rejoins under a current leader. In both phases, every agent accepts writes.
    No run is missing or doubled, and all agents end with the same rows."""
    write_through_each_agent(mixed, "old-leader")
    pause_through_each_agent(mixed)
    tag_the_old_agent(mixed, "old-leader")
    sign_out_through_each_agent(mixed)
    watch = Watch(mixed, "mixed")
    watch.begin()
    restart(mixed, watch, "old")
    write_through_each_agent(mixed, "new-leader")
    watch.end()
    pause_through_each_agent(mixed)
    tag_the_old_agent(mixed, "new-leader")
    sign_out_through_each_agent(mixed)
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
