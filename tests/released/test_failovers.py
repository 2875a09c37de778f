"""Voters of the last release and of the current build, all with the real timers, go through 20 fail-overs."""

from __future__ import annotations

import random
import re
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster, Watch, until_another_leads
from tests.released.releases import OldAgent
from tests.released.replicas import assert_no_replica_diverged

pytestmark = pytest.mark.named

KILL, STOP = "kill -9", "SIGSTOP"
FAULTS = (STOP, KILL, KILL, KILL, STOP, KILL, KILL, STOP, KILL, KILL)
"""The first fault hits the build that has one voter, and the second hits the other. So each build gets both faults."""

OFFLINE_TICKS = 4
"""The number of ticks that the former leader stays offline, enough for the others to declare it failed."""

CALM_TICKS = 5
"""The number of ticks between faults, enough for the checker to expect runs on the agent that returned."""

WARNING = re.compile(r"\[(warning|error|critical) *\]|^Traceback")


@pytest.fixture(params=[("old", "new-1", "new-2"), ("new", "old-1", "old-2")], ids=["new-majority", "old-majority"])
def mixed(request: pytest.FixtureRequest, tmp_path: Path, old_build: dict[str, str]) -> Iterator[RealCluster]:
    """Three voters that are named after their builds. The first one leads."""
    with closing(RealCluster(tmp_path / "mixed", request.param)) as real:
        for at, agent in enumerate(real.agents):
            agent.module = "meshcron"
            if agent.name.startswith("old"):
                real.agents[at] = OldAgent(agent.directory, real.key_file, old_build)
        first = real.agents[0]
        first.start()
        wait_for(lambda: first.leader_name, "a cluster", FORM_SECONDS)
        real.heal(3, FORM_SECONDS)
        yield real


def is_justified(line: str, author: str, fault: str, victim: str) -> bool:
    """Whether the fault explains a warning. The other agents may report the victim as offline, and a suspended victim
    may report that it stepped down."""
    if "another cluster is on this network" in line:
        return not fault  # the first agent, while it is alone, may see the agents of other tests
    if author == victim:
        return fault == STOP and "code=stepped_down" in line
    return "machine is offline" in line and f"machine={victim}" in line.split()


class Warnings:
    """Collects the warnings, alarms and errors that no fault justifies."""

    def __init__(self, cluster: RealCluster) -> None:
        self._agents = cluster.agents
        self._lines_read = dict.fromkeys(cluster.names, 0)
        self.false: list[str] = []

    def collect(self, when: str, fault: str = "", victim: str = "") -> None:
        """Print the new warnings of all agents, and record those that the fault does not justify."""
        for agent in self._agents:
            lines = agent.log.split("\n")[self._lines_read[agent.name] : -1]
            self._lines_read[agent.name] += len(lines)
            for line in filter(WARNING.search, lines):
                is_true = is_justified(line, agent.name, fault, victim)
                print(f"{when}: {'justified' if is_true else 'FALSE'} warning of {agent.name}: {line}")
                if not is_true:
                    self.false.append(f"{when}: {agent.name}: {line}")


def fail_over(cluster: RealCluster, watch: Watch, fault: str) -> str:
    """Kill or suspend the leader until another agent runs the jobs, and then bring it back. Returns its name."""
    time.sleep(random.random())  # any phase of the ticks and heartbeats
    leader = cluster.leader
    watch.away(leader)
    if fault == KILL:
        leader.kill()
    else:
        leader.pause()
    until_another_leads(cluster, leader.name)
    watch.wait_for_more(OFFLINE_TICKS)
    cluster.heal()
    watch.back(leader)
    watch.wait_for_more(CALM_TICKS)
    return leader.name


def test_ten_failovers_cause_no_false_warning(mixed: RealCluster) -> None:
    """The leader of a mixed-version cluster is killed or suspended ten times, while two jobs run every second. No run
    is missing or duplicated, and no agent logs an unrelated warning, such as one about clock skew."""
    watch, warnings, builds = Watch(mixed, "failovers"), Warnings(mixed), set()
    watch.begin()
    warnings.collect("before the first fault")
    for number, fault in enumerate(FAULTS, start=1):
        name = fail_over(mixed, watch, fault)
        when = f"fail-over {number}, {fault} of {name}"
        print(f"{when}: {mixed.leader.name} leads")
        warnings.collect(when, fault, name)
        builds.add(name.partition("-")[0])
    watch.end()
    warnings.collect("after the last fault")
    assert warnings.false == []
    assert builds == {"old", "new"}
    assert_no_replica_diverged(mixed)
