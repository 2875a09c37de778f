"""The current build can read every released layout of the data in etcd.

The sample has a snapshot and later log entries, which are encrypted with different keys. Its only member is `old`.
"""

from __future__ import annotations

import json
from base64 import b64decode
from contextlib import closing
from pathlib import Path

import pytest

from meshcron.formats.protocol import OLDEST
from meshcron.net.keys import parse_key
from meshcron.vault import LABEL
from tests.etcd import Etcd
from tests.integration.agent.real_agent import RealAgent, wait_for
from tests.integration.etcd.prefix import Prefix
from tests.integration.mesh.real_cluster import FORM_SECONDS, MeshAgent, RealCluster
from tests.ledgers import ETCD
from tests.released.releases import RELEASED
from tests.released.replicas import assert_no_replica_diverged, stored_protocol
from tests.unit.api.api_client import Client

pytestmark = pytest.mark.slow

SAMPLE = json.loads((RELEASED / "etcd-1.json").read_text(encoding="utf-8"))
KEY = parse_key(SAMPLE["cluster_key"])


def put_sample(etcd: Etcd) -> None:
    with Prefix(etcd) as prefix:
        for name, value in SAMPLE["values"].items():
            prefix.put(name, b64decode(value))
        leader = prefix.journal(KEY.derive(LABEL)).read().leader
        assert leader
        assert (leader.name, leader.term, [host for host, _ in leader.gates]) == ("old", 1, ["127.0.0.1"])
        prefix.delete("leader")  # as when its lease ends; an agent then does not contact the old leader


def assert_data_is_kept(agent: RealAgent) -> None:
    """Assert that the API returns the saved values, and that a saved token works."""
    for path, saved in SAMPLE["responses"].items():
        found = zip(agent.call("GET", path), saved, strict=True)
        assert [{key: one[key] for key in old} for one, old in found] == saved
    assert Client(agent.client.port, SAMPLE["token"])("GET", "/v1/jobs").status == 200
    assert stored_protocol(agent.directory) == OLDEST


def new_results(agent: RealAgent) -> list[tuple[str, str, str]]:
    """The machine, status and output of each execution of `secret`, except on the sample's own machine."""
    executions = agent.executions("secret")
    return sorted((one["node_name"], one["status"], one["output"]) for one in executions if one["node_name"] != "old")


def online_members(agent: MeshAgent) -> set[str]:
    response = agent.client("GET", "/v1/members")
    return {one["Name"] for one in response.json if one["statusText"] == "alive"} if response.status == 200 else set()


def test_an_agent_with_an_empty_disk_continues_from_layout_1(tmp_path: Path) -> None:
    with Etcd(tmp_path / "etcd") as etcd:
        put_sample(etcd)
        agent = RealAgent(tmp_path / "data", "--ledger", etcd.url())
        agent.start(MESHCRON_KEY=SAMPLE["cluster_key"])
        try:
            wait_for(lambda: "meshcron: ready" in agent.log, "the agent", 60)
            assert_data_is_kept(agent)
            agent.call("POST", "/v1/jobs/secret/run?wait=20")
            assert new_results(agent) == [("one", "success", "grüße\n")]
        finally:
            agent.kill()


@pytest.mark.nightly
def test_three_agents_continue_from_layout_1_with_equal_databases(tmp_path: Path) -> None:
    """They start at once, so each may apply the old entries by itself. A job then gets its secret on all three."""
    with closing(RealCluster(tmp_path / "cluster", ["one", "two", "three"], KEY, ledger=ETCD)) as cluster:
        assert cluster.etcd is not None
        put_sample(cluster.etcd)
        for agent in cluster.agents:
            agent.spawn()
        for agent in cluster.agents:
            wait_for(lambda agent=agent: "meshcron: ready" in agent.log, agent.name, FORM_SECONDS)
        for agent in cluster.agents:
            wait_for(lambda agent=agent: online_members(agent) == set(cluster.names), "the members", FORM_SECONDS)
        assert_no_replica_diverged(cluster)
        for agent in cluster.agents:
            assert_data_is_kept(agent)

        cluster.followers[0].call("POST", "/v1/jobs/secret/run")
        expected = [(name, "success", "grüße\n") for name in sorted(cluster.names)]
        wait_for(lambda: new_results(cluster.leader) == expected, "the run on each machine")
        assert_no_replica_diverged(cluster)
