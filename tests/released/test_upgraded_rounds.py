"""A cluster of the last release is upgraded while the children of several parents are in the middle of a round."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from meshcron.formats.protocol import PROTOCOL
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import RealCluster
from tests.released.releases import LAST_RELEASE
from tests.released.replicas import assert_no_replica_diverged
from tests.released.test_rolling_upgrade import servers, upgrade, wait_for_protocol

__all__ = ["servers"]

pytestmark = pytest.mark.slow

PARENT_HOURS = {"first": 2, "close": 3, "distant": 19}
"""In how many hours each daily parent is due. So the test's manual runs share a round.

The longest gap is the one before `distant`, so that parent begins the rounds of its child.
"""

CHILDREN = {"of-close": (["first", "close"], "two"), "of-distant": (["first", "distant"], "three")}
"""The parents and the machine of each child."""


def run(cluster: RealCluster, *names: str) -> None:
    for name in names:
        assert cluster.leader.call("POST", f"/v1/jobs/{name}/run?wait=30")["status"] == "success"


def starts(cluster: RealCluster) -> dict[str, list[str]]:
    """The machine of each execution of each child."""
    return {name: [execution["node_name"] for execution in cluster.leader.executions(name)] for name in CHILDREN}


def complete_round(cluster: RealCluster, number: int) -> None:
    run(cluster, "close", "distant")
    expected = {name: [machine] * number for name, (_, machine) in CHILDREN.items()}
    wait_for(lambda: starts(cluster) == expected, f"start {number} of each child")


def plans(cluster: RealCluster) -> dict[str, list[object]]:
    jobs = {name: cluster.leader.call("GET", f"/v1/jobs/{name}") for name in (*PARENT_HOURS, *CHILDREN)}
    return {name: [job["next"], job["tags"], job.get("pairing")] for name, job in jobs.items()}


def test_a_rolling_upgrade_in_a_round_starts_each_child_once_and_keeps_its_order(servers: RealCluster) -> None:
    for name, hours in PARENT_HOURS.items():
        at = datetime.now(UTC) + timedelta(hours=hours)
        servers.leader.add(name, schedule=f"{at.minute} {at.hour} * * *", timezone="UTC", tags={"meshcron.host": "one"})
    for name, (parents, machine) in CHILDREN.items():
        servers.leader.add(name, parent_jobs=parents, tags={"meshcron.host": machine})
    wait_for_protocol(servers, LAST_RELEASE.protocol)
    before = plans(servers)
    assert str(before["of-distant"][-1]).startswith("Runs after first")

    leader, (follower, last) = servers.leader.name, [agent.name for agent in servers.followers]
    run(servers, "first")
    upgrade(servers, follower)
    upgrade(servers, leader)
    complete_round(servers, 1)

    run(servers, "first")
    upgrade(servers, last)
    wait_for_protocol(servers, PROTOCOL)
    complete_round(servers, 2)
    assert plans(servers) == before
    assert_no_replica_diverged(servers)
