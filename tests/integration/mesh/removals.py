"""Removes one of three real agents from its cluster, and recovers it."""

from __future__ import annotations

from pathlib import Path

from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, MeshAgent, RealCluster


def run(agent: MeshAgent, *arguments: str | Path, **variables: str) -> None:
    done = meshcron(*arguments, "--data-dir", agent.directory, **variables)
    assert done.returncode == 0, done


def remove(cluster: RealCluster, agent: MeshAgent) -> None:
    """Stop and remove a machine, and add the job `newer`."""
    agent.stop()
    cluster.agents.remove(agent)
    run(cluster.leader, "members", "rm", agent.name)
    wait_for(lambda: all(len(one.members) == 2 for one in cluster.agents), "the removal", FORM_SECONDS)
    cluster.leader.add("newer")
    cluster.agents.append(agent)


def recover_unplugged(cluster: RealCluster, agent: MeshAgent) -> None:
    """Run `recover` so that it reaches neither another agent nor etcd."""
    (agent.directory / "others").unlink(missing_ok=True)
    leave_etcd = ("--to", "embedded", "--without-etcd") if agent.etcd else ()
    run(agent, "recover", "--key-file", cluster.key_file, "--no-mdns", *leave_etcd)
    agent.etcd = None
