"""Measures the sustained rate of recorded runs, with about as many due each second as the machine can run."""

from __future__ import annotations

import json
import statistics
import time
from collections.abc import Iterator
from contextlib import closing

import lateness
from agents import Agent
from bench import Bench
from counting import StartLog
from failed import Failed
from load import LoadSpec, generate
from machine import cpu_ns
from table import Figure, per_second
from trampolines import IN_FLIGHT, trampoline_rate

from meshcron.store.database import DATABASE, read_only

WARM_UP_SECONDS = 5.0
WATCH_SECONDS = 20.0
LIMIT_RUNS = 1500

LEAD_SECONDS = 10
"""The time to create the jobs. It includes the 3 s before their first runs, in which the agents already arm them."""

HISTORY = {"runs": 1}
"""A short history, so that the measurement includes pruning: a job's records are pruned eleven at a time."""


def recorded(agent: Agent) -> int:
    """The number of runs with a final record. It is read from the disk, because a request would add to the load."""
    with closing(read_only(agent.directory / DATABASE)) as database:
        return int(database.execute("SELECT total(success_count + error_count) FROM job_states").fetchone()[0])


def create_jobs(bench: Bench, agent: Agent, command: str, count: int, seconds: int | None = None) -> int:
    """Create jobs that are due each second, for `seconds` if given, and return their first due time. Raises Failed.

    No job is due before all are stored, because the overload can cause an election, during which a POST fails.
    """
    begin = int(time.time()) + LEAD_SECONDS
    job = {"name": "run-@N@", "schedule": "* * * * * *", "command": command, "history": HISTORY}
    job["starts_at"] = lateness.text(begin)
    if seconds:
        job["expires_at"] = lateness.text(begin + seconds)
    generate(LoadSpec(agent.port, agent.token, "POST", "/v1/jobs", json.dumps(bench.job(job)), count=count))
    if time.time() > begin:
        raise Failed(f"creating {count} jobs took more than {LEAD_SECONDS} s")
    return begin


def sustained(bench: Bench, start_log: StartLog, jobs: int) -> tuple[float, float, int]:
    """Recorded runs a second, milliseconds of the first leader's CPU time for each, and the number of elections."""
    with bench.running(start_log.path.stem) as cluster:
        agent, term = cluster.leader_agent, cluster.term()
        begin = create_jobs(bench, agent, start_log.command, jobs)
        time.sleep(begin + WARM_UP_SECONDS - time.time())
        before, began, used = recorded(agent), time.perf_counter(), cpu_ns(agent.pid)
        time.sleep(WATCH_SECONDS)
        count, used = recorded(agent) - before, cpu_ns(agent.pid) - used
        took = time.perf_counter() - began
        elections = cluster.term() - term
    if not count:
        raise Failed(f"no run was recorded in {took:.0f} s")
    return count / took, used / 1e6 / count, elections


def measure(bench: Bench) -> Iterator[Figure]:
    """Measure the limit before and after, as burst.py does."""
    limit_log = StartLog(bench.directory / "sustained-limit.txt")
    limits = [trampoline_rate(bench.directory / "sustained-limit-1", LIMIT_RUNS, limit_log.command)]
    start_log = StartLog(bench.directory / "sustained.txt")
    rate, cpu_ms, elections = sustained(bench, start_log, round(limits[0] * bench.goals.sustained_load))
    limits.append(trampoline_rate(bench.directory / "sustained-limit-2", LIMIT_RUNS, limit_log.command))
    limit, doubled = statistics.mean(limits), start_log.doubled()
    yield Figure(
        "sustained recorded runs",
        f"{per_second(rate)} = {rate / limit:.0%}, {doubled} doubled, {cpu_ms:.2f} ms CPU each, {elections} elections",
        "none doubled",
        f"trampolines at {IN_FLIGHT} in flight {per_second(limit)}",
        not doubled,
    )
