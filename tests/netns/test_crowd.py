"""Many unmodified agents start at once on one network, with nothing but a key in common.

There are 100, or fewer on a slow machine. MESHCRON_AGENTS sets their number (at most 250), and MESHCRON_SOAK_SECONDS
how long they must keep their leader.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
import timeit
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from tests.integration.agent.real_agent import wait_for
from tests.netns.machines import Lan, Machine

pytestmark = [pytest.mark.netns, pytest.mark.named, pytest.mark.timed]

AGENTS = 100
IMPORT_SECONDS_MAX = 30.0
"""How long the machine may need to import the code of all agents. Beyond that, it also falls behind with heartbeats."""

FORMED_SECONDS = 120.0
POLL_SECONDS = 1.0
"""Frequent polls would take processor time from the agents."""

EXPECTED_WARNINGS = re.compile("its cluster was dissolved|no longer leader of term")
"""While the agents start, they may form several clusters, or change their leader."""


def crowd_size() -> int:
    """The number of agents that this machine can run, judged by the fastest of three imports of the agent's code."""
    command = [sys.executable, "-c", "import meshcron.daemon.main"]
    seconds = min(timeit.repeat(lambda: subprocess.run(command, check=True), number=1, repeat=3))
    return min(AGENTS, int(IMPORT_SECONDS_MAX * len(os.sched_getaffinity(0)) / seconds))


@pytest.fixture
def crowd(networks_work: None, tmp_path: Path) -> Iterator[Lan]:
    """The machines, before their agents start."""
    lan = Lan("crowd", tmp_path, 0, "meshcron")
    try:
        lan.start()
        for number in range(1, int(os.environ.get("MESHCRON_AGENTS") or crowd_size()) + 1):
            lan.add(f"m{number:03}", f"10.77.0.{number}", lan.key)
        yield lan
    finally:
        lan.close()


def online(machine: Machine) -> int:
    """The number of members that an agent reports as online; 0 while it has no leader or does not respond."""
    assert machine.running, machine.log
    try:
        mesh = machine.mesh()
    except OSError:
        return 0
    return int(mesh["alive"]) if mesh["leader"] else 0


def cost(lan: Lan) -> str:
    """What an average agent has used since its start. The kernel counts packets for each namespace."""
    total: Counter[str] = Counter()
    cpu = 0.0
    for machine in lan.machines:
        cpu += sum(psutil.Process(machine.pid).cpu_times()[:2])
        lines = [line.split() for line in Path(f"/proc/{machine.pid}/net/snmp").read_text().splitlines()]
        for names, values in zip(lines[::2], lines[1::2], strict=True):
            total.update({names[0] + name: int(value) for name, value in zip(names[1:], values[1:], strict=True)})
    count = len(lan.machines)
    return (
        f"{cpu / count:.2f} s of CPU, {total['Tcp:ActiveOpens'] // count} connections opened, "
        f"{total['Udp:OutDatagrams'] // count} mDNS packets sent and {total['Udp:InDatagrams'] // count} received"
    )


def after_dissolution(logs: dict[str, str]) -> set[str]:
    """The lines about agents that had first joined a cluster which was dissolved, from the logs by machine name.

    An agent without a copy of the log learns of that late. Until then it is offline in the other cluster, which may
    have admitted it too, and its handshakes with the former members fail, because they have new keys.
    """
    moved = {name for name, log in logs.items() if "its cluster was dissolved" in log}
    return {
        line
        for name, log in logs.items()
        for line in log.splitlines()
        if ("handshakes failed" in line and name in moved)
        or ("machine is offline" in line and line.rpartition("machine=")[2] in moved)
    }


def prefer_voters(lan: Lan, leader: Machine) -> None:
    """Lower the priority of the other agents, which in a real cluster do not use the voters' processors.

    A run on 89 agents saturates two shared processors for 2 to 6 s, and the leader's lease is about 4 s.
    """
    voters = {one["Name"] for one in leader.ask("GET", "/v1/members").json if one["voter"]}
    for machine in (one for one in lan.machines if one.name not in voters):
        for thread in psutil.Process(machine.pid).threads():
            with suppress(ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, thread.id, os.getpriority(os.PRIO_PROCESS, thread.id) + 10)


def run_everywhere(lan: Lan, leader: Machine, file: Path) -> None:
    """Run a job once, and check that each machine starts it once and records its success."""
    job = {"name": "everywhere", "schedule": "@manually", "command": f'echo "$MESHCRON_AGENT" >> {file}'}
    assert leader.ask("POST", "/v1/jobs", job).status == 201
    assert leader.ask("POST", "/v1/jobs/everywhere/run").status in {200, 202}
    names = [one.name for one in lan.machines]

    def succeeded() -> list[str]:
        return sorted(one["node_name"] for one in leader.executions("everywhere") if one["success"])

    wait_for(lambda: file.exists() and len(file.read_text().split()) >= len(names), "a start on every machine", 60)
    time.sleep(POLL_SECONDS)  # each poll below makes the leader encode all records
    wait_for(lambda: succeeded() == names, "a successful run on every machine", 60)
    assert sorted(file.read_text().split()) == names


def test_up_to_100_agents_started_at_once_form_one_stable_cluster(crowd: Lan, tmp_path: Path) -> None:
    """The agents form one cluster within two minutes, keep one leader, all run a job, and log no false warning."""
    machines, began = crowd.machines, time.monotonic()
    print(f"the logs are in {tmp_path}")
    for machine in machines:
        machine.launch()
    while not all(online(one) == len(machines) for one in machines):
        if time.monotonic() - began > FORMED_SECONDS:
            ready = sum("ready at" in one.log for one in machines)  # an overloaded agent may not respond to a request
            pytest.fail(f"no cluster; {ready} agents are ready; each: {cost(crowd)}")
        time.sleep(POLL_SECONDS)
    took = time.monotonic() - began
    leader = crowd.leader()
    term = leader.mesh()["term"]
    print(f"{len(machines)} agents are one cluster after {took:.1f} s, in term {term}; each: {cost(crowd)}")
    assert took <= FORMED_SECONDS
    explained = after_dissolution({one.name: one.log for one in machines})

    until = time.monotonic() + float(os.environ.get("MESHCRON_SOAK_SECONDS", "300"))
    while time.monotonic() < until:
        time.sleep(POLL_SECONDS)
        mesh = leader.mesh()
        assert (mesh["leader"], mesh["term"]) == (leader.name, term), leader.log
    prefer_voters(crowd, leader)
    run_everywhere(crowd, leader, tmp_path / "starts")
    print(f"at the end, each: {cost(crowd)}")
    assert (crowd.leader(), crowd.term()) == (leader, term)
    lines = crowd.logs().splitlines()
    print("warnings:", Counter(line.partition("] ")[2].partition("  ")[0] for line in lines if "[warning" in line))
    warnings = [line for line in lines if re.search(r"\[(warning|error)", line) and line not in explained]
    assert [line for line in warnings if not EXPECTED_WARNINGS.search(line)] == []
