"""Agents that are stopped for a few seconds in a busy cluster.

The others close their connections to such an agent after about 4 s. If its receive queue is full by then, libzmq can
abort it when it continues. That happens in about one of ten such stalls, so the tests also count what it was sent.
"""

from __future__ import annotations

import http.client
import json
import random
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from meshcron.domain.model import HOST_TAG
from meshcron.net.link import PUBLISHED_MESSAGES_MAX
from meshcron.net.transport import MESH_MESSAGES_MAX
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh import counted_silences
from tests.integration.mesh.counted_silences import PUBLISHED, logged_counts
from tests.integration.mesh.real_cluster import MeshAgent, RealCluster
from tests.ledgers import EMBEDDED

pytestmark = pytest.mark.named

STALL_SECONDS = 4.0, 6.0

APPENDS_MAX = 128
"""A silent follower gets fewer appends, however many entries are committed. A load must exceed this to be a test."""

NAMES = ("one", "two", "three", "four")
"""On the embedded ledger, three of them vote, and one is a learner. On etcd, all count as voters."""


@dataclass(frozen=True)
class Load:
    """POST requests at a fixed rate. A client that has fallen behind does not pause."""

    path: str
    per_second: int
    clients: int
    body: Callable[[], object] = dict

    def send(self, agent: MeshAgent, first_at: float, has_ended: threading.Event) -> int:
        """Send the requests of one client, and return how many have succeeded."""
        headers = {"Authorization": f"Bearer {agent.token}", "Content-Type": "application/json"}
        succeeded, due_at = 0, first_at
        with closing(http.client.HTTPConnection("127.0.0.1", agent.client.port, timeout=30)) as connection:
            while not has_ended.wait(max(0.0, due_at - time.monotonic())):
                due_at += self.clients / self.per_second
                connection.request("POST", self.path, json.dumps(self.body()).encode(), headers)
                response = connection.getresponse()
                response.read()
                succeeded += response.status in {200, 201}
        return succeeded


def random_job() -> dict[str, str]:
    """One of 500 jobs, with a new command. Concurrent edits of a single job would conflict."""
    return {"name": f"edited-{random.randrange(500)}", "schedule": "@manually", "command": f"echo {uuid.uuid4()}"}


def edits(per_second: int, clients: int) -> Load:
    """Each request takes one log entry."""
    return Load("/v1/jobs", per_second, clients, random_job)


@contextmanager
def counting_cluster(directory: Path, ledger: str = EMBEDDED) -> Iterator[RealCluster]:
    """Four agents that count what they send to silent peers."""
    cluster = RealCluster(directory, NAMES, ledger=ledger)
    for agent in cluster.agents:
        agent.module = counted_silences.__name__
    try:
        cluster.start(voters=len(NAMES) if cluster.etcd else 3)
        yield cluster
    finally:
        cluster.close()


def stall(cluster: RealCluster, stopped: Sequence[MeshAgent], load: Load, through: MeshAgent) -> float:
    """Stop agents under load, and wait until the cluster has healed. Returns the successful requests per second."""
    has_ended, began = threading.Event(), time.monotonic()
    with ThreadPoolExecutor(load.clients) as threads:
        clients = [
            threads.submit(load.send, through, began + number / load.per_second, has_ended)
            for number in range(load.clients)
        ]
        try:
            for agent in stopped:
                agent.pause()
            time.sleep(random.uniform(*STALL_SECONDS))
        finally:
            for agent in stopped:
                agent.resume()
            has_ended.set()
        seconds = time.monotonic() - began
    cluster.heal()  # this restarts an agent that has aborted
    return sum(client.result() for client in clients) / seconds


def stall_followers(cluster: RealCluster, load: Load) -> float:
    """Stall two followers at once, and wait until they have caught up. Returns the entries per second."""
    leader = cluster.leader
    votes = {member["Name"]: member["voter"] for member in leader.members}
    # A learner comes first, so that a majority of the voters keeps running.
    stopped = sorted(cluster.followers, key=lambda agent: (votes[agent.name], random.random()))[:2]
    rate = stall(cluster, stopped, load, through=leader)
    index = leader.mesh["commit_index"]
    wait_for(lambda: all(agent.mesh["applied_index"] >= index for agent in stopped), "the catch-up")
    return rate


def aborts(cluster: RealCluster) -> int:
    return sum(agent.log.count("Assertion failed") for agent in cluster.agents)


def silences(cluster: RealCluster) -> list[Counter[str]]:
    """What each agent has sent to a silent peer, for each such silence."""
    return [counts for agent in cluster.agents for counts in logged_counts(agent.log)]


def most_direct_messages(cluster: RealCluster) -> int:
    return max(counts.total() - counts[PUBLISHED] for counts in silences(cluster))


@contextmanager
def without_exits(cluster: RealCluster) -> Iterator[None]:
    """Assert that no agent exits during the block, and that no receive queue gets full."""
    processes = [agent.process for agent in cluster.agents]
    yield
    print(f"{aborts(cluster)} aborts; at most {most_direct_messages(cluster)} direct messages for a stopped agent")
    assert [process.poll() for process in processes] == [None] * len(processes)
    assert most_direct_messages(cluster) < MESH_MESSAGES_MAX
    assert max(counts[PUBLISHED] for counts in silences(cluster)) < PUBLISHED_MESSAGES_MAX


@pytest.mark.both_ledgers
@pytest.mark.parametrize("load", [edits(50, clients=4), edits(500, clients=32)], ids=["50 a second", "500 a second"])
def test_followers_survive_50_stalls_while_the_cluster_commits_entries(tmp_path, ledger, load):
    """A busy machine may not reach the higher rate. The test prints the rates that it has reached."""
    with counting_cluster(tmp_path, ledger) as cluster, without_exits(cluster):
        rates = sorted(stall_followers(cluster, load) for _ in range(25))
        print(f"entries a second: {rates[0]:.0f} to {rates[-1]:.0f}, median {rates[len(rates) // 2]:.0f}")
    assert rates[len(rates) // 2] * min(STALL_SECONDS) > APPENDS_MAX, "the load was too low to fill a queue"
    assert max(counts["Append"] for counts in silences(cluster)) < APPENDS_MAX


def test_an_agent_survives_stalls_while_it_gets_30_manual_runs_a_second(tmp_path):
    """The leader repeats each order until the agent acknowledges it."""
    with counting_cluster(tmp_path) as cluster, without_exits(cluster):
        stopped = cluster.followers[0]
        cluster.leader.add("pinned", tags={HOST_TAG: stopped.name}, concurrency="allow")
        for _ in range(5):
            stall(cluster, [stopped], Load("/v1/jobs/pinned", 30, clients=8), through=cluster.leader)
            wait_for(lambda: not cluster.leader.mesh["open_executions"], "the end of all runs", 60)
    assert most_direct_messages(cluster) > APPENDS_MAX, "the load was too low to fill a queue"


def test_a_leader_survives_stalls_while_a_follower_forwards_the_writes_of_64_clients(tmp_path):
    """The follower repeats each request until it gets a response, or learns of another leader."""
    with counting_cluster(tmp_path) as cluster, without_exits(cluster):
        for _ in range(5):
            stall(cluster, [cluster.leader], edits(500, clients=64), through=cluster.followers[0])
    assert any(counts["Call"] for counts in silences(cluster))
