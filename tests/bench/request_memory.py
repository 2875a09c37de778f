"""Compares the memory of an agent and all its processes while 64 requests wait for their responses."""

from __future__ import annotations

import time
from collections.abc import Iterator

from agents import Agent
from bench import Bench
from goals import request_goals
from kinds import RUN_SECONDS, compile_requests, http, run_now, verify, wait_until_recorded
from machine import tree_pss_bytes
from pairs import Builds, Row
from receiver import Receiver, receiving

REQUESTS = 64
"""As many as an agent has slots by default."""
TURNS = 3
SETTLE_SECONDS = 0.5


def open_mib(agent: Agent, receiver: Receiver, turn: int) -> float:
    """The memory with all requests open. Raises Failed unless each arrives once, and then succeeds."""
    kind, began = http(receiver), int(time.time())
    names = [f"open-{turn}-{number}" for number in range(REQUESTS)]
    with receiver.holding():
        run_now(agent, kind, names)
        receiver.wait_for(REQUESTS)
        time.sleep(SETTLE_SECONDS)
        used = tree_pss_bytes(agent.pid)
    wait_until_recorded(agent, RUN_SECONDS)
    verify(agent, kind, names, began)
    return used / 2**20


def all_turns(bench: Bench) -> list[float]:
    """The agent runs alone, because another would take a share of the libraries."""
    compile_requests(bench)
    with receiving() as receiver, bench.running("http-memory") as cluster:
        return [open_mib(cluster.leader_agent, receiver, turn) for turn in range(TURNS)]


def compare(builds: Builds) -> Iterator[Row]:
    pairs = list(zip(*map(all_turns, builds.both), strict=True))
    goal = request_goals(builds.both[0].source).open_memory
    yield builds.row(f"{REQUESTS} open requests: memory of all processes, PSS in MiB", pairs, goal)
