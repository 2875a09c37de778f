"""Compares a single request of an agent that has no process for requests yet, and the agent's memory before it."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from agents import Agent
from failed import Failed
from goals import request_goals
from kinds import RUN_SECONDS, Kind, compile_requests, http, schedule, verify, wait_until_recorded
from machine import tree, tree_cpu_ns, tree_pss_bytes
from pairs import Builds, Row
from receiver import receiving

Start = Callable[[Agent, Kind], tuple[list[str], float, int]]
"""Starts a run. Returns the names of the jobs, the time at which the run is due, and the CPU ns used before it."""


@dataclass(frozen=True)
class Request:
    """What one request took, and the memory of all processes before it."""

    idle_mib: float
    arrived_ms: float
    cpu_ms: float


def start_scheduled(agent: Agent, kind: Kind) -> tuple[list[str], float, int]:
    names, due = schedule(agent, kind, 1)
    return names, due, tree_cpu_ns(agent.pid)


def start_manual(agent: Agent, kind: Kind) -> tuple[list[str], float, int]:
    agent.call("POST", "/v1/jobs", kind.fields | {"name": "rare", "schedule": "@manually"})
    before, due = tree_cpu_ns(agent.pid), time.time()
    agent.call("POST", "/v1/jobs/rare/run")
    return ["rare"], due, before


def send_first(agent: Agent, kind: Kind, start: Start) -> Request:
    """Run the agent's first job. Raises Failed unless its request arrives once, and the run succeeds."""
    assert kind.receiver
    if len(tree(agent.pid)) > 1:
        raise Failed("the agent has a child process before its first request")
    idle_mib = tree_pss_bytes(agent.pid) / 2**20
    names, due, before = start(agent, kind)
    arrived = kind.receiver.wait_for(1)
    wait_until_recorded(agent, RUN_SECONDS)
    used = tree_cpu_ns(agent.pid) - before
    verify(agent, kind, names, int(due))
    return Request(idle_mib, (arrived - due) * 1e3, used / 1e6)


def compare(builds: Builds) -> Iterator[Row]:
    """Each turn has new agents. A scheduled run can be prepared before it is due, and a manual run cannot."""
    goal, idle = request_goals(builds.both[0].source).rare_request, []
    for bench in builds.both:
        compile_requests(bench)
    triggers = ("scheduled", start_scheduled, builds.long_turns), ("manual", start_manual, builds.turns)
    for trigger, start, turns in triggers:
        pairs = []
        for turn in range(turns):
            with receiving() as receiver, builds.running(f"http-rare-{trigger}-{turn}") as clusters:
                agents, step = [cluster.leader_agent for cluster in clusters], -1 if turn % 2 else 1
                for agent in agents:
                    wait_until_recorded(agent, RUN_SECONDS)
                pairs.append([send_first(agent, http(receiver), start) for agent in agents[::step]][::step])
        name = f"a single rare request, {trigger}: has arrived, ms"
        yield builds.row(name, [(old.arrived_ms, new.arrived_ms) for old, new in pairs], goal)
        yield builds.row("- CPU ms of all processes", [(old.cpu_ms, new.cpu_ms) for old, new in pairs], goal)
        idle += [(old.idle_mib, new.idle_mib) for old, new in pairs]
    yield builds.row("idle before that request: memory of all processes, PSS in MiB", idle)
