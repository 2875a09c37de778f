"""An adopted copy of a data directory does not roll its cluster back, and a moved one keeps its data."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import refusal, wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, MeshAgent, RealCluster
from tests.integration.mesh.test_identity import copy_while_paused

pytestmark = pytest.mark.slow

WORKER = ("--voter", "never")


def only_through(agent: MeshAgent) -> tuple[str, ...]:
    return "--no-mdns", "--join", f"127.0.0.1:{agent.record['gate_port']}"


def wait_until_ready(agent: MeshAgent) -> None:
    wait_for(lambda: agent.client("GET", "/ready").status == 200, f"{agent.name} to be ready", FORM_SECONDS)


def start_first(cluster: RealCluster) -> MeshAgent:
    """Start the first agent alone, with the job `old`."""
    first = cluster.agents[0]
    first.start()
    wait_until_ready(first)
    first.add("old")
    return first


def adopt(cluster: RealCluster, image: Path, name: str, *flags: str) -> MeshAgent:
    """Start one more agent, on an adopted copy of `image`."""
    copy = MeshAgent(shutil.copytree(image, cluster.directory / name), cluster.key_file, *flags)
    (copy.directory / "adopt").touch()
    cluster.agents.append(copy)
    copy.spawn()
    wait_for(lambda: not copy.running or (copy.directory / "agent.json").exists(), "the adoption", FORM_SECONDS)
    assert copy.running, copy.log
    wait_until_ready(copy)
    return copy


@pytest.fixture(scope="module")
def grown(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    """Three voters and a worker. The job `new` is missing from all images, and `first.image` has only one member."""
    with closing(RealCluster(tmp_path_factory.mktemp("grown"), ["first", "two", "three", "worker"])) as cluster:
        cluster["worker"].flags += WORKER
        first = start_first(cluster)
        copy_while_paused(first, cluster.directory / "first.image")
        cluster.heal(voters=3, seconds=FORM_SECONDS)
        copy_while_paused(cluster.followers[0], cluster.directory / "follower.image")
        copy_while_paused(cluster["worker"], cluster.directory / "worker.image")
        first.add("new")
        yield cluster


@pytest.mark.parametrize(
    ("image", "through"),
    [("first", "mdns"), ("first", "follower"), ("first", "worker"), ("follower", "worker"), ("worker", "follower")],
)
def test_an_adopted_copy_joins_its_running_cluster_as_a_new_member(
    grown: RealCluster, image: str, through: str
) -> None:
    before = {one["id"] for one in grown.leader.members}
    flags = {"mdns": (), "follower": only_through(grown.followers[0]), "worker": only_through(grown["worker"])}[through]
    copy = adopt(grown, grown.directory / f"{image}.image", f"{image}-{through}", *flags, *WORKER * (image == "worker"))
    try:
        assert {one["id"] for one in grown.leader.members} == {*before, copy.record["node_id"]}
        replicas = [one for one in grown.agents if one.is_replica]
        wait_for(lambda: all(sorted(one.jobs()) == ["new", "old"] for one in replicas), "the current jobs")
    finally:
        grown.agents.pop().kill()


def test_the_error_for_a_copy_warns_of_adopting_a_clone(grown: RealCluster, tmp_path: Path) -> None:
    line = refusal(shutil.copytree(grown.directory / "first.image", tmp_path / "copy"), "--key-file", grown.key_file)
    assert line.index("additional machine, delete this directory") < line.index("jobs can run twice")
    assert "If you put back an older copy" in line


def test_the_only_voter_keeps_its_moved_data_while_a_follower_and_a_worker_run(directory: Path) -> None:
    """The voter is frozen, so no closed connection tells the others that their leader is gone."""
    with closing(RealCluster(directory, ["first", "follower", "worker"])) as cluster:
        cluster["worker"].flags += WORKER
        first = start_first(cluster)
        cluster.heal(voters=1)
        copy_while_paused(first, directory / "image")
        first.pause()
        join = (*only_through(cluster["follower"]), *only_through(cluster["worker"]))
        moved = adopt(cluster, directory / "image", "moved", *join)
        assert (moved.jobs(), moved.leader_name, list(moved.directory.glob("set-aside*"))) == (["old"], "moved", [])
