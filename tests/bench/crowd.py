"""Measures 40 agents on one machine: their idle CPU use, and whether the leader stays the same while other processes
keep the machine busy."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import agents
from agents import Cluster, wait_until
from bench import Bench
from machine import cpu_ns
from table import Figure

AGENTS = 40
PROCESSORS = 0.5
"""The goal: how many processors all agents together may use while nothing is due."""

AT_ONCE = 2
"""How many agents start together: as many as there are processors."""

FORM_SECONDS = 300.0
SETTLE_SECONDS = 20.0
IDLE_SECONDS = 30.0
BUSY_SECONDS = 60.0
HOGS = 4
"""The number of busy loops: two for each of two processors. They exit by themselves unless they are killed first."""

HOG = f"import time\nend = time.monotonic() + {2 * BUSY_SECONDS}\nwhile time.monotonic() < end: pass"


@contextmanager
def busy_machine() -> Iterator[None]:
    """Keep the processors busy with other processes."""
    hogs = [subprocess.Popen([sys.executable, "-c", HOG]) for _ in range(HOGS)]
    try:
        yield
    finally:
        for hog in hogs:
            hog.kill()
            hog.wait()


def formed(cluster: Cluster) -> bool:
    """Whether the first agent reports all members alive, and a leader."""
    members = cluster.leader_agent.call("GET", "/v1/members")
    alive = [one for one in members if one["statusText"] == "alive"]
    return len(alive) == AGENTS and any(one["leader"] for one in alive)


def processors(cluster: Cluster, seconds: float) -> float:
    """How many processors the agents keep busy together."""
    pids = [agent.pid for agent in cluster.agents]
    before, began = sum(map(cpu_ns, pids)), time.perf_counter()
    time.sleep(seconds)
    return (sum(map(cpu_ns, pids)) - before) / 1e9 / (time.perf_counter() - began)


def measure(bench: Bench) -> Iterator[Figure]:
    cluster = agents.create(bench.directory / "crowd", AGENTS, bench.bytecode)
    try:
        began = time.perf_counter()
        for at in range(0, AGENTS, AT_ONCE):
            some = cluster.agents[at : at + AT_ONCE]
            for agent in some:
                agent.spawn()
            for agent in some:
                agent.wait()
        wait_until(f"{AGENTS} members", lambda: formed(cluster), FORM_SECONDS, poll_seconds=1)
        print(f"{AGENTS} agents formed after {time.perf_counter() - began:.0f} s", file=sys.stderr)
        time.sleep(SETTLE_SECONDS)
        idle = processors(cluster, IDLE_SECONDS)
        leader, term = cluster.leader_agent.leader_and_term()
        with busy_machine():
            time.sleep(BUSY_SECONDS)
            after = cluster.leader_agent.leader_and_term()
    finally:
        cluster.stop()
    yield Figure(
        f"{AGENTS} agents, idle", f"{idle:.2f} processors", f"<= {PROCESSORS:g} together", met=idle <= PROCESSORS
    )
    terms = after[1] - term
    yield Figure(
        f"{AGENTS} agents on a busy machine",
        f"{terms} elections in {BUSY_SECONDS:g} s",
        "none, the same leader",
        met=after == (leader, term),
    )
