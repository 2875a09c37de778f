"""Children of several parents in a real cluster, whose rounds a rolling upgrade interrupts."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import RealCluster

PARENT_HOURS = {"first": 2, "close": 3, "distant": 19}
"""In how many hours each daily parent is due. So the test's manual runs share a round.

The longest gap is the one before `distant`, so that parent begins the rounds of its child.
"""

CHILDREN = {"of-close": (["first", "close"], "two"), "of-distant": (["first", "distant"], "three")}
"""The parents and the machine of each child."""


def add_jobs(cluster: RealCluster) -> None:
    for name, hours in PARENT_HOURS.items():
        at = datetime.now(UTC) + timedelta(hours=hours)
        cluster.leader.add(name, schedule=f"{at.minute} {at.hour} * * *", timezone="UTC", tags={"meshcron.host": "one"})
    for name, (parents, machine) in CHILDREN.items():
        cluster.leader.add(name, parent_jobs=parents, tags={"meshcron.host": machine})


def run(cluster: RealCluster, *names: str) -> None:
    for name in names:
        assert cluster.leader.call("POST", f"/v1/jobs/{name}/run?wait=30")["status"] == "success"


def starts(cluster: RealCluster) -> dict[str, list[str]]:
    """The machine of each execution of each child."""
    return {name: [execution["node_name"] for execution in cluster.leader.executions(name)] for name in CHILDREN}


def begin_round(cluster: RealCluster) -> None:
    run(cluster, "first")


def complete_round(cluster: RealCluster, number: int) -> None:
    run(cluster, "close", "distant")
    expected = {name: [machine] * number for name, (_, machine) in CHILDREN.items()}
    wait_for(lambda: starts(cluster) == expected, f"start {number} of each child")


def plans(cluster: RealCluster) -> dict[str, list[object]]:
    jobs = {name: cluster.leader.call("GET", f"/v1/jobs/{name}") for name in (*PARENT_HOURS, *CHILDREN)}
    return {name: [job["next"], job["tags"], job.get("pairing")] for name, job in jobs.items()}
