"""1,000 jobs due at one instant: how long until all are recorded, and whether the same agent still leads."""

from __future__ import annotations

import json
import math
import time
from collections.abc import Iterator
from datetime import UTC, datetime

from agents import Agent, wait_until
from bench import Bench
from load import Order, generate
from table import Figure

JOBS = 1_000
AHEAD_SECONDS = 8.0
"""The time from posting the jobs until they are due."""

RUN_SECONDS = 60.0
RECORDED_SECONDS = 2.5


def reign(agent: Agent) -> tuple[object, object]:
    """Who leads, and in which term."""
    mesh = agent.call("GET", "/v1/")["mesh"]
    return mesh["leader"], mesh["term"]


def measure(bench: Bench) -> Iterator[Figure]:
    with bench.running("instant") as cluster:
        agent = cluster.entrance
        due = math.ceil(time.time() + AHEAD_SECONDS)
        at = datetime.fromtimestamp(due, UTC).strftime("@at %Y-%m-%dT%H:%M:%SZ")
        job = bench.job({"name": "instant-@N@", "schedule": at, "command": "true"})
        generate(Order(agent.port, agent.token, "POST", "/v1/jobs", json.dumps(job), count=JOBS))
        before = reign(agent)
        time.sleep(max(0, due - time.time()) + 0.5)
        wait_until("their records", agent.settled, RUN_SECONDS)
        took = time.time() - due
        found = [one["status"] for one in agent.history("")]
        kept = reign(agent) == before
    whole = found == ["success"] * JOBS
    yield Figure(
        f"{JOBS:,} jobs due at one instant: all recorded",
        f"{took:.1f} s, {'the same leader' if kept else 'ANOTHER TERM'}{'' if whole else ', records are MISSING'}",
        f"<= {RECORDED_SECONDS:g} s, the same leader",
        met=took <= RECORDED_SECONDS and kept and whole,
    )
