"""Many agents of one cluster on one machine: three that may vote, the rest only run jobs (`--voter never`)."""

from __future__ import annotations

import math
import os
import time
from pathlib import Path

import psutil
import pytest

from tests.checker import SECOND_US
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import MeshAgent, RealCluster, Watch
from tests.stalls import Stalls

VOTERS = 3

TOGETHER_SECONDS = 120.0
"""The timeout for all agents to start and form a cluster. Thirty interpreters on two busy cores need most of it."""

STARTS_PER_SECOND = 30
"""The most starts of the job on all agents. With 50 a second, the agents need more than two cores of a 2 GHz Xeon."""

IDLE_SECONDS = 3.0
LATE_US = 5 * SECOND_US
"""The allowed delay of a start. It is generous, because thirty processes start each second on two busy cores."""


def cpu_seconds(agents: list[MeshAgent]) -> float:
    """The total CPU time that the agents have used so far."""
    used = [psutil.Process(agent.process.pid).cpu_times() for agent in agents if agent.process is not None]
    return sum(one.user + one.system for one in used)


def idle_share(agents: list[MeshAgent]) -> float:
    """The average share of one core that each of the agents uses while idle."""
    before = cpu_seconds(agents)
    until = time.monotonic() + IDLE_SECONDS
    wait_for(lambda: time.monotonic() > until, seconds=IDLE_SECONDS + 10)
    return (cpu_seconds(agents) - before) / IDLE_SECONDS / len(agents)


def many_scenario(directory: Path, count: int, seconds: int, stalls: Stalls, ledger: str) -> None:
    """Form a cluster of `count` agents, and run one job on any agent every second, and one on all agents as often as
    STARTS_PER_SECOND allows. Asserts that the leader stays, and that no tick is missing, duplicated or too late."""
    names = [f"agent-{number:02}" for number in range(1, count + 1)]
    cluster = RealCluster(directory, names, ledger=ledger)
    for agent in cluster.agents[VOTERS:]:
        agent.flags = (*agent.flags, "--voter", "never")
    for agent in cluster.agents:
        agent.module = "tests.real_lease"
    try:
        began = time.monotonic()
        for agent in cluster.agents:
            agent.spawn()
        for agent in cluster.agents:
            wait_for((agent.directory / "agent.json").exists, f"the start of {agent.name}", TOGETHER_SECONDS)
        cluster.heal(VOTERS, TOGETHER_SECONDS)
        print(f"{count} agents are one cluster after {time.monotonic() - began:.1f} s")
        leader, term = cluster.leader, cluster.leader.mesh["term"]
        expired = stalls.expired_leases
        rest = [agent for agent in cluster.agents if agent is not leader]
        print(f"idle: leader {idle_share([leader]):.1%}, each other one {idle_share(rest):.1%} of a core")
        print(f"memory: leader {leader.rss_bytes >> 20} MiB, others at most {max(one.rss_bytes for one in rest) >> 20}")
        watch = Watch(cluster, "many", everywhere_seconds=math.ceil(count / STARTS_PER_SECOND))
        watch.begin()
        watch.wait_for_more(seconds)
        found = watch.end(stalls.during_us, disable=True)
        print(f"{found.ticks} ticks, the latest start {found.worst_us // 1000} ms late")
        assert found.worst_us <= LATE_US, found.scenario()
        assert cluster.leader.mesh["term"] - term <= stalls.expired_leases - expired
    finally:
        cluster.close()


@pytest.mark.named
def test_fifteen_agents_run_every_tick_under_a_stable_leader(directory: Path, stalls: Stalls, ledger: str) -> None:
    """Fifteen agents exercise the heartbeat scheme for more than eight members: the members form a ring, and a worker
    gets heartbeats only from its neighbours and from the voters."""
    many_scenario(directory, 15, 10, stalls, ledger)


@pytest.mark.named
def test_thirty_agents_run_every_tick_for_a_minute(directory: Path, stalls: Stalls, ledger: str) -> None:
    many_scenario(directory, 30, 60, stalls, ledger)


@pytest.mark.named
def test_fifty_agents_run_every_tick_for_five_minutes(directory: Path, stalls: Stalls, ledger: str) -> None:
    """MESHCRON_SOAK_SECONDS changes the duration of this soak test."""
    many_scenario(directory, 50, int(os.environ.get("MESHCRON_SOAK_SECONDS", "300")), stalls, ledger)
