"""The identity of an agent when its disk is wiped or copied, and when several agents start simultaneously."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import contents, refusal, wait_for
from tests.integration.mesh.copies import TRANSIENT_FILES, disguise_copy
from tests.integration.mesh.real_cluster import MeshAgent, RealCluster, Watch

PAIR_SECONDS = 20.0
"""The timeout for two agents that start simultaneously to form one cluster. It normally takes 3 s."""


def pair_scenario(directory: Path, rounds: int, ledger: str) -> None:
    """In each round, start two new agents with one key simultaneously, and assert that they form one cluster. A job
    added at once reaches both, and each tick has one start and one record."""
    directory.mkdir()
    for number in range(rounds):
        pair = RealCluster(directory / str(number), ["left", "right"], ledger=ledger)
        try:
            for agent in pair.agents:
                agent.spawn()
            for agent in pair.agents:
                agent.wait()
            pair.heal(voters=2 if pair.etcd else 1, seconds=PAIR_SECONDS)
            pair.agents[number % 2].add("first", "echo both")
            for agent in pair.agents:
                wait_for(lambda: agent.jobs() == ["first"], "the job on both")  # noqa: B023 - called here
            watch = Watch(pair, "pair")
            watch.begin()
            watch.end()
        finally:
            pair.close()
        shutil.rmtree(pair.directory)


@pytest.mark.named
def test_20_two_new_agents_started_simultaneously_form_one_cluster(directory: Path, ledger: str) -> None:
    """In each of three rounds, two new agents with one key start together, form one cluster, and run every tick."""
    pair_scenario(directory, 3, ledger)


@pytest.mark.named
@pytest.mark.soak
def test_20_two_new_agents_started_simultaneously_form_one_cluster_100_times(directory: Path, ledger: str) -> None:
    pair_scenario(directory, 100, ledger)


@pytest.mark.slow
def test_21_a_voter_with_a_wiped_disk_rejoins_only_as_a_new_member(cluster: RealCluster) -> None:
    """A voter loses its data, and restarts with its old name, ports and cluster key. Under its old node ID it could
    vote twice in one term, so it must rejoin with a new ID. It then gets its name and all jobs back."""
    watch = Watch(cluster, "wiped", everywhere=False)  # the old member is a target of its own until it is removed
    watch.begin()
    wiped, other = cluster.followers[0], cluster.leader
    old_id = wiped.record["node_id"]
    ports = [(f"--{name}-port", str(wiped.record[f"{name}_port"])) for name in ("gate", "mesh", "pub")]
    same_ports = [arg for port in ports for arg in port]
    watch.kill(wiped)
    # The other agents restart, so that they do not remember the voter's earlier starts.
    with watch.without_a_majority():
        for one in cluster.agents:
            if one is not wiped:
                watch.kill(one)
                one.start()
        wait_for(lambda: other.leader_name, "a leader without it")
    for path in wiped.directory.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        elif path.name != "node.json":
            path.unlink()
    # While `node.json` still holds the old node ID, the agent refuses to start.
    if not cluster.etcd:
        before = contents(wiped.directory)
        wiped.spawn(*same_ports)
        assert wiped.process is not None
        assert wiped.process.wait(30) == 1, wiped.log
        assert "hard_state: missing, although the agent has started before" in wiped.log.strip().splitlines()[-1]
        assert contents(wiped.directory) == before
        shutil.rmtree(wiped.directory)
    wiped.spawn(*same_ports)
    wait_for(lambda: {one["id"]: one["Name"] for one in other.members}.get(old_id) != wiped.name, "its return", 60)
    # The agent votes again once an operator has removed its old identity. On etcd, it needs no help.
    assert cluster.etcd or [one["voter"] for one in other.members if one["Name"] == wiped.name] == [False]
    cluster.remove_replaced(old_id, other)
    assert old_id not in {one["id"] for agent in cluster.agents for one in agent.members}
    assert wiped.jobs() == other.jobs()
    watch.back(wiped)
    watch.end()
    watch.remove()


def copy_while_paused(agent: MeshAgent, target: Path) -> None:
    """Copy a data directory as of one instant. Otherwise the copy may be refused as damaged."""
    assert agent.process is not None
    agent.pause()
    try:
        os.waitid(os.P_PID, agent.process.pid, os.WSTOPPED)
        shutil.copytree(agent.directory, target, ignore=TRANSIENT_FILES)
    finally:
        agent.resume()


@pytest.mark.slow
def test_the_cluster_refuses_a_cloned_agent_that_passes_its_own_startup_checks(
    cluster: RealCluster, tmp_path: Path
) -> None:
    """An agent starts from a copy of a running agent's data directory, and does not notice that it is a copy. The other
    agents refuse it, and it exits with an error that suggests `--adopt-data-dir`. With that flag, it joins as a new
    member."""
    original = cluster.followers[0]
    watch = Watch(cluster, "twin", everywhere=False)
    watch.begin()
    copy = MeshAgent(tmp_path / "copy", cluster.key_file, etcd=cluster.etcd)
    copy_while_paused(original, copy.directory)
    disguise_copy(copy.directory)
    copy.name = original.name
    copy.spawn()
    assert copy.process is not None
    try:
        assert copy.process.wait(30) == 1, copy.log
        assert "copy of this data directory" in copy.log
        assert "--adopt-data-dir" in copy.log
        assert original.running
        copy.name = "copy"
        copy.start("--adopt-data-dir")
        wait_for(lambda: len(cluster.leader.members) == 4, "a fourth member")
    finally:
        cluster.leader.client("DELETE", "/v1/members/copy")
        if copy.running:
            copy.kill()
    # No tick has started twice.
    watch.end()
    watch.remove()


def test_a_copy_of_a_running_agent_can_only_join_as_a_new_member(cluster: RealCluster, tmp_path: Path) -> None:
    """A copied data directory is refused with one error line. With `--adopt-data-dir`, the agent does not form a second
    cluster with the same jobs: it quarantines its database, and joins under a new node ID. No tick is disturbed."""
    watch = Watch(cluster, "copied", everywhere=False)  # a fourth member is a target of the other job
    watch.begin()
    copy = MeshAgent(tmp_path / "copy", cluster.key_file, etcd=cluster.etcd)
    copy_while_paused(cluster.followers[0], copy.directory)
    assert "--adopt-data-dir" in refusal(copy.directory, "--key-file", cluster.key_file, *copy.ledger_flags)
    try:
        copy.start("--adopt-data-dir")
        wait_for(lambda: len(cluster.leader.members) == 4, "a fourth member")
        wait_for(lambda: copy.client("GET", "/ready").status == 200, "its place among them")
        assert copy.leader_name == cluster.leader.name
        votes = dict.fromkeys(cluster.names, True) | {"copy": bool(cluster.etcd)}  # on etcd, four voters are normal
        wait_for(lambda: {one["Name"]: one["voter"] for one in copy.members} == votes, "the voters")
        wait_for(lambda: copy.jobs() == cluster.leader.jobs(), "the jobs")
        assert list(copy.directory.glob("set-aside-*/database"))
        assert not (copy.directory / "recovered").exists()
    finally:
        cluster.leader.client("DELETE", "/v1/members/copy")
        copy.kill()
    watch.end()
    watch.remove()
