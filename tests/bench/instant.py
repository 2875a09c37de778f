"""Runs 1,000 jobs that are due at one instant. Measures how soon all are recorded, and whether the leader changes."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator

from agents import Agent, wait_until
from bench import Bench
from burst import post
from failed import Failed
from lateness import text
from table import Figure

JOBS = 1_000
PILOT = 200
"""How many jobs are posted first, to estimate how long posting all jobs will take."""

ARMED_SECONDS = 3.0
"""Runs are dispatched this long before they are due, so posting the jobs must be done by then."""

RUN_SECONDS = 60.0
RECORDED_SECONDS = 2.5


def all_recorded(bench: Bench, agent: Agent) -> tuple[float, bool, bool]:
    """Run the jobs once. Returns the seconds from the due time until all are recorded, whether the same agent still
    leads in the same term, and whether each job has one record, a success."""
    job = bench.job({"name": "pilot-@N@", "schedule": "@manually", "command": "true"})
    rate = post(agent, job, PILOT)
    due = math.ceil(time.time() + ARMED_SECONDS + 2 + 1.5 * JOBS / rate)
    post(agent, job | {"name": f"instant-{due}-@N@", "schedule": f"@at {text(due)}"}, JOBS)
    if time.time() > due - ARMED_SECONDS:
        raise Failed("posting the jobs took until they were due")
    before = agent.leader_and_term()
    time.sleep(max(0, due - time.time()) + 0.5)
    wait_until("their records", agent.settled, RUN_SECONDS)
    took = time.time() - due
    found = [one["status"] for one in agent.history(f"since={text(due)}")]
    return took, agent.leader_and_term() == before, found == ["success"] * JOBS


def measure(bench: Bench) -> Iterator[Figure]:
    with bench.running("instant") as cluster:
        took, kept, whole = all_recorded(bench, cluster.leader_agent)
    yield Figure(
        f"{JOBS:,} jobs due at one instant: all recorded",
        f"{took:.1f} s, {'the same leader' if kept else 'ANOTHER TERM'}{'' if whole else ', records are MISSING'}",
        f"<= {RECORDED_SECONDS:g} s, the same leader",
        met=took <= RECORDED_SECONDS and kept and whole,
    )
