"""A cluster with history moves to etcd and back, with the commands of docs/reference/etcd.md."""

from __future__ import annotations

import pytest

from tests.etcd import Etcd
from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import RealCluster
from tests.integration.mesh.replicas import start_replicas, stop_replicas, wait_for_addresses

RUNS = 12
"""More runs than the 10 records per job that a snapshot in etcd keeps."""


def recover(cluster, agent, *arguments, code=0):
    where = ("--data-dir", agent.directory, "--key-file", cluster.key_file, "--no-mdns", *agent.ledger_flags)
    done = meshcron("recover", *where, *arguments)
    assert done.returncode == code, done
    return done.stdout + done.stderr


def contents(agent):
    """The exported jobs, and the records of the job `history`."""
    done = meshcron("export", "--data-dir", agent.directory)
    assert done.returncode == 0, done
    return done.stdout, agent.executions("history")


def add_history(cluster, replicas, runs):
    """Run `history` on the worker, and return the contents once all replicas have the records."""
    leader = cluster.leader
    count = len(leader.executions("history")) + runs
    for _ in range(runs):
        leader.call("POST", "/v1/jobs/history/run?wait=20")
    for agent in replicas:
        wait_for(lambda: [one["status"] for one in agent.executions("history")] == ["success"] * count)  # noqa: B023
    return contents(leader)


@pytest.mark.named
def test_a_cluster_with_history_moves_to_etcd_and_back(directory):
    """After each move, every replica has the same jobs and all earlier records, and the worker keeps its identity."""
    cluster = RealCluster(directory, ["one", "two", "three", "worker"])
    *replicas, worker = cluster.agents
    worker.flags += ("--voter", "never")
    with Etcd(directory / "etcd") as etcd:
        try:
            cluster.start(voters=3)
            cluster.leader.add("history", "echo $MESHCRON_EXECUTION_ID", tags={"role": "db"})
            cluster.leader.add("nightly", "backup --all", "0 0 2 1 1 *")
            identity = (worker.directory / "node.json").read_text()
            before = add_history(cluster, replicas, RUNS)

            leader = stop_replicas(cluster, replicas)
            for agent in replicas:
                agent.etcd = etcd
            assert f"continues on {etcd.url()}" in recover(cluster, leader)
            start_replicas(cluster, leader, replicas)
            assert [contents(agent) for agent in replicas] == [before] * 3
            assert any("/snapshot/" in key for key in etcd.dump())
            before = add_history(cluster, replicas, 1)

            leader = stop_replicas(cluster, replicas)
            assert "continues on the embedded log" in recover(cluster, leader, "--to", "embedded")
            other = next(agent for agent in replicas if agent is not leader)
            assert f"moved to the embedded log on {leader.name}" in recover(cluster, other, "--to", "embedded", code=1)
            etcd.kill()
            for agent in replicas:
                agent.etcd = None
            start_replicas(cluster, leader, replicas)
            assert [contents(agent) for agent in replicas] == [before] * 3
            add_history(cluster, replicas, 1)
            assert ((worker.directory / "node.json").read_text(), worker.mesh["generation"]) == (identity, 2)
        finally:
            cluster.close()


@pytest.mark.slow
@pytest.mark.named
def test_recover_on_the_leader_gives_all_replicas_the_records_that_a_restored_etcd_has_lost(directory):
    """etcd is restored from a backup that lacks the latest runs. The leader still has those runs, so after `meshcron
    recover` on the leader, every replica has the complete history."""
    cluster = RealCluster(directory, ["one", "two", "three", "worker"])
    *replicas, worker = cluster.agents
    worker.flags += ("--voter", "never")
    with Etcd(directory / "etcd") as etcd:
        try:
            for agent in replicas:
                agent.etcd = etcd
            cluster.start(voters=3)
            leader = cluster.leader
            old, follower = (agent for agent in replicas if agent is not leader)
            leader.add("history", tags={"role": "db"})
            saved = etcd.save(directory / "etcd.backup")
            wait_for_addresses(old)
            old.stop()
            before = add_history(cluster, [leader, follower], RUNS)
            etcd.restore(saved)
            wait_for(lambda: "meshcron recover" in leader.log + follower.log, "the remedy")
            # `recover` is refused on a replica that missed the last runs.
            assert "has a newer log" in recover(cluster, old, code=1)
            leader.stop()
            recover(cluster, leader)
            leader.start()
            cluster.heal(voters=3)
            assert [contents(agent) for agent in replicas] == [before] * 3
            add_history(cluster, replicas, 1)
        finally:
            cluster.close()
