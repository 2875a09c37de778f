"""A rolling upgrade: agents of a release and of the current build form one cluster, and no job is affected."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshcron.core.members.ring import CUT_OFF_BEATS
from meshcron.core.timing import LAN
from meshcron.domain.constants import SECOND_US
from meshcron.formats.protocol import JOB_FIELDS
from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster, Watch
from tests.released.releases import R_8034C91, R_AF03D821, RELEASES, OldAgent, Release, long_test_with

SOAK_SECONDS = int(os.environ.get("MESHCRON_SOAK_SECONDS", "600"))

QUIET_SECONDS = 60
"""The time between two leader failures in the soak test."""


@pytest.fixture
def mixed(tmp_path: Path, old_build: dict[str, str]) -> Iterator[RealCluster]:
    """One agent of the release and two current agents. The old agent has just become the leader.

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


def write_through_each_agent(cluster: RealCluster, release: Release, label: str) -> None:
    """Create a job through each agent, and wait until all agents return all of these jobs."""
    settings = {"schedule": "@manually", "command": "true"}
    newest = {"lock": "db", "umask": "027"}  # these raise the protocol of the cluster
    settings |= {field: value for field, value in newest.items() if release.protocol >= JOB_FIELDS[field]}
    jobs = {f"{label}-{agent.name}": agent for agent in cluster.agents}
    for name, agent in jobs.items():
        # The key lets the agent forward the write to the next leader, if the leader changes.
        response = agent.client("POST", "/v1/jobs", {"name": name, **settings}, {"Idempotency-Key": name})
        assert response.status == 201, response
    wait_for(lambda: all(jobs.keys() <= set(agent.jobs()) for agent in cluster.agents), "the jobs on all agents")
    for agent in cluster.agents:
        assert all(settings.items() <= agent.call("GET", f"/v1/jobs/{name}").items() for name in jobs), agent.name
        assert agent.mesh["protocol"] == release.protocol, agent.name


def pause_through_each_agent(cluster: RealCluster, release: Release) -> None:
    """The request of `meshcron pause` pauses the cluster, even if the old agent cannot store `allow_new_jobs`."""
    for agent in cluster.agents:
        if release.protocol == 1 and "old" in {agent.name, cluster.leader.name}:
            continue  # 480d0a9 obeys a pause, but has no route for it
        for path, paused in (("/v1/pause", True), ("/v1/unpause", False)):
            key = {"Idempotency-Key": f"{cluster.leader.name}-{agent.name}-{paused}"}
            response = agent.client("POST", path, {"allow_new_jobs": True}, key)
            assert (response.status, response.json["paused"]) == (200, paused), response
            assert not paused or bool(response.json.get("allow_new_jobs")) == (release.protocol >= R_AF03D821.protocol)
            wait_for(lambda paused=paused: {one.mesh["paused"] for one in cluster.agents} == {paused}, path)
        assert agent.mesh["protocol"] == release.protocol, agent.name


def check_tagging_is_refused(cluster: RealCluster) -> None:
    """The old agent cannot store assigned tags, so the command asks for an upgrade."""
    done = meshcron("tag", "three", "zone=a", "--data-dir", cluster["two"].directory)
    assert (done.returncode, "upgrade" in done.stderr) == (2, True), done


def check_key_rotation_is_refused(cluster: RealCluster) -> None:
    """The old agent could not receive a new key, so the command asks for an upgrade."""
    done = meshcron("key", "rotate", "--yes", "--data-dir", cluster["two"].directory)
    assert (done.returncode, "upgrade" in done.stderr) == (2, True), done
    assert cluster["two"].mesh["fingerprint"] == cluster.key.fingerprint


def check_requests_of_protocol_4(cluster: RealCluster, release: Release, label: str) -> None:
    """Check that tagging and key rotation are refused with a release before protocol 4, and that a later release
    applies an assigned tag."""
    if release.protocol < R_AF03D821.protocol:
        check_tagging_is_refused(cluster)
        check_key_rotation_is_refused(cluster)
        return
    done = meshcron("tag", "old", f"zone={label}", "--data-dir", cluster["two"].directory)
    assert done.returncode == 0, done
    wait_for(lambda: cluster["old"].call("GET", "/v1/")["tags"].get("zone") == label, "the tag on the old agent")


def restart(cluster: RealCluster, watch: Watch, name: str) -> None:
    """Kill an agent, and start it again after the other two have run jobs under a leader of their own."""
    agent = cluster[name]
    watch.kill(agent)
    others = [other for other in cluster.agents if other is not agent]
    wait_for(lambda: all(other.leader_name not in {"", name} for other in others), "another leader")
    watch.wait_for_more(2)
    cluster.heal()
    watch.back(agent)


def check_no_replica_diverged(cluster: RealCluster) -> None:
    """Check that no agent quarantined its database, which it does when its rows differ from those of the others."""
    assert list(cluster.directory.glob("*/set-aside*")) == []


@pytest.mark.slow
@long_test_with(RELEASES)
def test_old_and_new_agents_work_as_one_cluster_under_either_leader(mixed: RealCluster, release: Release) -> None:
    """The old agent leads first, then it rejoins under a current leader. In both phases, every agent accepts writes.
    No run is missing or doubled, and all agents return the same history."""
    write_through_each_agent(mixed, release, "old-leader")
    pause_through_each_agent(mixed, release)
    check_requests_of_protocol_4(mixed, release, "old-leader")
    watch = Watch(mixed, "mixed")
    watch.begin()
    restart(mixed, watch, "old")
    write_through_each_agent(mixed, release, "new-leader")
    watch.end()
    pause_through_each_agent(mixed, release)
    check_requests_of_protocol_4(mixed, release, "new-leader")
    check_no_replica_diverged(mixed)


@pytest.mark.named
@pytest.mark.parametrize("release", [R_8034C91], ids=str, indirect=True)
def test_a_crontab_can_be_imported_in_a_mixed_version_cluster(mixed: RealCluster, tmp_path: Path) -> None:
    """An imported cron job needs cron's umask, but the old agent does not support the `umask` field. If the old agent
    leads, the import prints a warning. If a current agent leads, the import sets the umask in the job's command."""
    tab, old, new = tmp_path / "tab", mixed["old"], mixed["two"]
    tab.write_text("@yearly umask\n")

    def import_(*options: str) -> str:
        args = ["import", "crontab", str(tab), "--agent", "old", "--tz", "UTC", "--dialect", "debian", "--yes"]
        done = meshcron(*args, *options, MESHCRON_DATA_DIR=str(new.directory))
        assert done.returncode == 0, done
        return done.stdout + done.stderr

    assert "the leader has an older version" in import_("--dry-run")
    # Both leaders also refuse invitations while the old agent is a member.
    assert (
        "an older version of meshcron, which does not support invitations"
        in meshcron("invite", "--data-dir", new.directory).stderr
    )
    old.kill()
    wait_for(lambda: all(mixed[name].leader_name not in {"", "old"} for name in ("two", "three")), "another leader")
    mixed.heal()
    assert "upgrade old" in meshcron("invite", "--data-dir", new.directory).stderr
    assert "1 taken over" in import_("--take-over")
    new.call("POST", "/v1/jobs/umask-old/run")
    [run] = wait_for(lambda: [one for one in new.executions("umask-old") if one["success"]], "the run")
    assert (run["node_name"], run["output"], new.mesh["protocol"] < JOB_FIELDS["umask"]) == ("old", "0022\n", True)
    import_("--give-back")
    assert [(job["name"], job["disabled"]) for job in new.call("GET", "/v1/jobs")] == [("umask-old", True)]


def assert_ready_without_a_gap(cluster: RealCluster) -> None:
    """Poll `/ready` for longer than an agent waits before it reports a missing connection. Load may cause an election,
    but never such a report."""
    wait_for(lambda: all(one.client("GET", "/ready").status == 200 for one in cluster.agents), "readiness")
    until = time.monotonic() + (CUT_OFF_BEATS + 4) * LAN.beat_us / SECOND_US
    while time.monotonic() < until:
        for agent in cluster.agents:
            assert "connect" not in agent.client("GET", "/ready").json.get("message", ""), agent.name
        time.sleep(0.2)


@pytest.mark.named
@pytest.mark.parametrize("release", [R_8034C91], ids=str, indirect=True)
def test_an_old_agent_causes_no_false_report_of_missing_connections(mixed: RealCluster) -> None:
    """An agent of an old release does not say which members it is connected to. `/ready` must not mistake that for a
    missing connection, whether the old agent leads or follows. `doctor` shows those connections as not checked."""
    assert_ready_without_a_gap(mixed)
    done = meshcron("doctor", "--data-dir", mixed["two"].directory)
    assert re.search(r"^not checked +ports +connections from old:", done.stdout, re.MULTILINE), done
    assert not re.search(r"^(ok|problem) +ports", done.stdout, re.MULTILINE), done
    # On the old agent itself, `doctor` reports the different version.
    done = meshcron("doctor", "--data-dir", mixed["old"].directory)
    assert (done.returncode, "runs another version" in done.stdout) == (4, True), done
    mixed["old"].kill()
    wait_for(lambda: all(mixed[name].leader_name not in {"", "old"} for name in ("two", "three")), "another leader")
    mixed.heal()
    assert_ready_without_a_gap(mixed)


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
    check_no_replica_diverged(mixed)
