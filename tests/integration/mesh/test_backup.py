"""Backups and copied data directories of a cluster with several machines."""

from __future__ import annotations

import json
import shutil

import pytest

from tests.integration.agent.real_agent import LOOPBACK, meshcron, wait_for
from tests.integration.mesh.real_cluster import MeshAgent, RealCluster, three_voters

pytestmark = pytest.mark.slow

MDNS = ("--mdns-interface", "127.0.0.1")


def run(*args, code=0):
    done = meshcron(*args)
    assert done.returncode == code, done
    return done.stdout + done.stderr


@pytest.mark.named
def test_a_cluster_can_be_recovered_from_a_copy_of_the_data_directory_of_a_voter(directory):
    """`meshcron recover` refuses a copied data directory while the original cluster is running. Once that cluster has
    stopped, the command succeeds, and all execution records are kept."""
    with three_voters(directory) as cluster:
        original, key = cluster.followers[0], ("--key-file", cluster.key_file)
        cluster.leader.add("kept")
        cluster.leader.call("POST", "/v1/jobs/kept/run?wait=20")
        wait_for(lambda: [one["status"] for one in original.executions("kept")] == ["success"] * 3, "the records")
        others = original.directory / "others"
        wait_for(lambda: others.exists() and len(json.loads(others.read_text())["gates"]) == 2, "the note")
        records = original.executions("kept")
        original.stop()
        copies = [MeshAgent(directory / name, cluster.key_file) for name in ("direct", "adopted")]
        for copy in copies:
            shutil.copytree(original.directory, copy.directory)
        assert "the cluster still runs on" in run(
            "recover", "--data-dir", copies[0].directory, "--no-mdns", *key, code=1
        )
        assert (copies[0].directory / "node.json").read_text() == (original.directory / "node.json").read_text()
    # A refused start with `--adopt-data-dir` does not harm a later recovery.
    for _ in range(2):  # a restart by systemd changes nothing
        up = ("up", "--data-dir", copies[1].directory, *LOOPBACK, "--adopt-data-dir", *key)
        assert 'run "meshcron recover"' in run(*up, code=1)
    for copy in copies:
        assert "is a copy" in run("recover", "--data-dir", copy.directory, "--no-mdns", *key)
        copy.start()
        try:
            assert copy.executions("kept") == records
            assert [one["Name"] for one in copy.members] == [copy.name]
            assert (copy.mesh["generation"], list(copy.directory.glob("set-aside-*"))) == (1, [])
        finally:
            copy.kill()


@pytest.mark.named
def test_a_worker_rejoins_the_cluster_each_time_a_backup_is_restored(directory):
    """The same backup of a voter is restored twice, while a worker keeps running. Each time, the worker joins the
    restored cluster with its node ID unchanged, and runs a job."""
    cluster = RealCluster(directory, ["voter", "worker"])
    voter, worker = cluster.agents
    worker.flags += ("--voter", "never")
    file = directory / "backup"
    try:
        cluster.start(voters=1)
        voter.add("on-worker", tags={"role": "db"})
        # A worker cannot take a backup itself.
        assert "take the backup on a voter: voter" in run("backup", file, "--data-dir", worker.directory, code=2)
        run("backup", file, "--data-dir", voter.directory)
        in_use = run(
            "restore", file, "--data-dir", voter.directory, "--key-file", cluster.key_file, "--yes", "--no-mdns", code=1
        )
        assert ("is in use" in in_use, in_use.count("systemctl stop"), "another --data-dir" in in_use) == (
            True,
            1,
            True,
        )
        node_id = json.loads((worker.directory / "node.json").read_text())["identity"]["node_id"]
        for generation in (1, 2):
            cluster.agents[0].kill()
            new = cluster.agents[0] = MeshAgent(directory / f"new{generation}", cluster.key_file)
            args = ("--data-dir", new.directory, "--key-file", cluster.key_file, *MDNS, "--yes")
            assert "Keep the workers: worker" in run("restore", file, *args)
            cluster.heal()
            assert new.mesh["generation"] == generation
            wait_for(lambda: worker.mesh["generation"] == generation, "the worker's generation")  # noqa: B023
            new.call("POST", "/v1/jobs/on-worker/run?wait=20")
            assert [(one["node_name"], one["status"]) for one in new.executions("on-worker")] == [("worker", "success")]
            assert node_id in {one["id"] for one in new.members}
    finally:
        cluster.close()
