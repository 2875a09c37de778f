"""A cluster of the last release is upgraded machine by machine, while two jobs run every second or before any job."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from meshcron.formats.protocol import OLDEST, PROTOCOL
from tests.integration.agent.real_agent import ROOT, wait_for
from tests.integration.mesh.real_cluster import (
    FORM_SECONDS,
    SHORT_TIMERS,
    MeshAgent,
    RealCluster,
    Watch,
    until_another_leads,
)
from tests.released import rounds
from tests.released.mixed_requests import back_up_through_each_build, send_through_each_agent
from tests.released.releases import LAST_RELEASE, RELEASES, OldAgent
from tests.released.replicas import assert_no_replica_diverged, stored_protocol

pytestmark = pytest.mark.slow

SLEEPERS = ("nas", "laptop")


@contextmanager
def old_cluster(
    directory: Path, old_build: dict[str, str], flags: Mapping[str, list[str]], *, voters: int
) -> Iterator[RealCluster]:
    """Agents of the release with the timers of the tests. `flags` has their names. The first one founds the cluster."""
    build = old_build | {"PYTHONPATH": f"{old_build['PYTHONPATH']}:{ROOT}"}
    with closing(RealCluster(directory, list(flags))) as real:
        real.agents = [OldAgent(one.directory, real.key_file, build, *flags[one.name]) for one in real.agents]
        for agent in real.agents:
            agent.module = SHORT_TIMERS
        founder = real.agents[0]
        founder.start()
        wait_for(lambda: founder.leader_name, "a cluster", FORM_SECONDS)
        real.heal(voters, FORM_SECONDS)
        yield real


@pytest.fixture
def servers(tmp_path: Path, old_build: dict[str, str]) -> Iterator[RealCluster]:
    """Three voters of the release."""
    with old_cluster(tmp_path / "servers", old_build, {"one": [], "two": [], "three": []}, voters=3) as real:
        yield real


@pytest.fixture
def home(tmp_path: Path, old_build: dict[str, str]) -> Iterator[RealCluster]:
    """Three agents of the release with one vote. The NAS founds the cluster, although it may sleep, like the laptop."""
    flags = {name: ["--sometimes-offline"] for name in SLEEPERS} | {"server": []}
    with old_cluster(tmp_path / "home", old_build, flags, voters=1) as real:
        yield real


def upgrade(cluster: RealCluster, name: str, *flags: str) -> None:
    """Stop the old agent gracefully, and start the current build with the same data and settings."""
    old = cluster[name]
    new = MeshAgent(old.directory, cluster.key_file, *old.flags, *flags)
    new.module = "tests.soon_raised"
    assert old.stop() == 0
    cluster.agents[cluster.agents.index(old)] = new
    cluster.heal(seconds=FORM_SECONDS)


def upgrade_under_jobs(cluster: RealCluster, watch: Watch, name: str, *flags: str) -> None:
    watch.away(cluster[name])
    upgrade(cluster, name, *flags)
    watch.back(cluster[name])
    watch.wait_for_more(5)


def wait_for_protocol(cluster: RealCluster, protocol: int) -> None:
    wait_for(
        lambda: {stored_protocol(one.directory) for one in cluster.agents} == {protocol}, "the protocol", FORM_SECONDS
    )


def wait_for_leader(cluster: RealCluster, name: str) -> None:
    """Wait until an agent with a higher priority leads."""
    wait_for(lambda: {one.leader_name for one in cluster.agents} == {name}, f"the lead of {name}", FORM_SECONDS)


def test_a_rolling_upgrade_under_jobs_runs_each_tick_and_each_child_once(servers: RealCluster) -> None:
    """The leader is upgraded last. Before that it returns once with the release, so each build leads the other, and
    every agent accepts requests in both phases. Each step interrupts a round."""
    rounds.add_jobs(servers)
    watch = Watch(servers, "upgrade")
    watch.begin()
    wait_for_protocol(servers, LAST_RELEASE.protocol)
    plans, leader = rounds.plans(servers), servers.leader

    rounds.begin_round(servers)
    for follower in servers.followers:
        upgrade_under_jobs(servers, watch, follower.name)
    assert servers.leader is leader
    send_through_each_agent(servers, "old-leader")
    rounds.complete_round(servers, 1)

    rounds.begin_round(servers)
    watch.away(leader)
    assert leader.stop() == 0
    until_another_leads(servers, leader.name)
    servers.heal(seconds=FORM_SECONDS)
    watch.back(leader)
    send_through_each_agent(servers, "new-leader")
    back_up_through_each_build(servers)
    assert servers.leader is not leader
    upgrade_under_jobs(servers, watch, leader.name)
    wait_for_protocol(servers, PROTOCOL)
    rounds.complete_round(servers, 2)

    watch.end()
    assert rounds.plans(servers) == plans
    assert_no_replica_diverged(servers)


@pytest.mark.named
def test_a_rolling_upgrade_that_begins_with_the_leader_runs_each_tick_once(servers: RealCluster) -> None:
    """The leader leads again after its upgrade."""
    watch = Watch(servers, "upgrade")
    watch.begin()
    wait_for_protocol(servers, LAST_RELEASE.protocol)
    leader, followers = servers.leader.name, [one.name for one in servers.followers]
    upgrade_under_jobs(servers, watch, leader, "--priority", "200")
    wait_for_leader(servers, leader)
    for name in followers:
        upgrade_under_jobs(servers, watch, name)
    assert servers.leader.name == leader
    wait_for_protocol(servers, PROTOCOL)
    watch.end()
    assert_no_replica_diverged(servers)


@pytest.mark.parametrize(
    "leader_is", [pytest.param("last", marks=pytest.mark.named), pytest.param("first", marks=pytest.mark.nightly)]
)
def test_a_rolling_upgrade_without_jobs_raises_the_protocol_under_the_first_new_leader(
    servers: RealCluster, leader_is: str
) -> None:
    """A release stays at the protocol of its predecessor until it has a job. So an old leader writes entries whose
    rules the upgraded followers lack, and a new leader raises the protocol of old followers."""
    without_jobs = RELEASES[-2].protocol
    assert servers.leader.mesh["protocol"] == without_jobs
    leader, followers = servers.leader.name, [one.name for one in servers.followers]
    if leader_is == "first":
        upgrade(servers, leader, "--priority", "200")
        wait_for_leader(servers, leader)
    for name in followers:
        wait_for_protocol(servers, OLDEST if leader_is == "first" else without_jobs)
        upgrade(servers, name)
        servers[name].call("POST", "/v1/tokens", {"name": f"through-{name}", "role": "viewer"})
    assert servers.leader.name == leader
    if leader_is == "last":
        upgrade(servers, leader)
    wait_for_protocol(servers, OLDEST)

    watch = Watch(servers, "upgraded")
    watch.begin()
    wait_for_protocol(servers, PROTOCOL)
    watch.end()
    assert_no_replica_diverged(servers)
    assert {f"through-{name}" for name in followers} <= {
        one["name"] for one in servers.leader.call("GET", "/v1/tokens")
    }


def voters(agent: MeshAgent) -> list[str]:
    return [one["Name"] for one in agent.members if one["voter"]]


@pytest.mark.named
@pytest.mark.parametrize("order", [("server", "laptop", "nas"), ("nas", "laptop", "server")], ids="-".join)
def test_48_a_rolling_upgrade_of_a_home_cluster_loses_no_run(home: RealCluster, order: tuple[str, ...]) -> None:
    """A server and two machines that may sleep are upgraded one by one. Jobs keep running, except on the machine that
    is restarting. Afterwards the server is the only voter, and runs jobs while the other two are off."""
    watch, server = Watch(home, "upgrade"), "server"
    watch.begin()
    for job in ("single", "everywhere"):  # by default, ticks are merged if the only voter needs over 10 s to restart
        home.leader.call("PATCH", f"/v1/jobs/{job}-upgrade", {"catch_up": "all"})
    watch.wait_for_more(2)
    assert home.leader.mesh["protocol"] == LAST_RELEASE.protocol
    for name in order:
        upgrade_under_jobs(home, watch, name)
    wait_for(lambda: all(voters(one) == [server] for one in home.agents), "the votes on the server", FORM_SECONDS)
    wait_for_protocol(home, PROTOCOL)

    home.heal(voters=1)
    for name in SLEEPERS:
        watch.away(home[name])
        assert home[name].stop() == 0
    home[server].add("alone")
    watch.wait_for_more(10)

    excused = watch.end().excused
    assert [line for line in excused if not (line.startswith("everywhere") and "recorded as skipped" in line)] == []
    assert_no_replica_diverged(home)
