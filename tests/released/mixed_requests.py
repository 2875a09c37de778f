"""Requests that must work through each agent of a cluster that has both builds."""

from __future__ import annotations

from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import MeshAgent, RealCluster
from tests.released.releases import LAST_RELEASE, OldAgent
from tests.unit.web.conftest import Browser


def send_through_each_agent(cluster: RealCluster, label: str) -> None:
    """The requests that disturb no running job."""
    write_through_each_agent(cluster, label)
    tag_an_old_agent(cluster, label)
    sign_out_through_each_agent(cluster)


def old_and_current(cluster: RealCluster) -> tuple[MeshAgent, MeshAgent]:
    """One agent of each build."""
    by_age = {isinstance(agent, OldAgent): agent for agent in cluster.agents}
    return by_age[True], by_age[False]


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


def tag_an_old_agent(cluster: RealCluster, label: str) -> None:
    old, current = old_and_current(cluster)
    done = meshcron("tag", old.name, f"zone={label}", "--data-dir", current.directory)
    assert done.returncode == 0, done
    wait_for(lambda: old.call("GET", "/v1/")["tags"].get("zone") == label, "the tag on the old agent")


def back_up_through_each_build(cluster: RealCluster) -> None:
    """The cluster records each backup."""
    for agent in old_and_current(cluster):
        before = agent.mesh["last_backup"]
        done = meshcron("backup", cluster.directory / f"backup-of-{agent.name}", "--data-dir", agent.directory)
        assert done.returncode == 0, done
        wait_for(lambda before=before: before not in {one.mesh["last_backup"] for one in cluster.agents}, "the record")
