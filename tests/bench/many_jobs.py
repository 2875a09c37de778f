"""Measures the startup time and the memory of an agent with 100,000 stored jobs."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from bench import Bench
from call_data import TimedAgent
from failed import Failed
from machine import cpu_ns, rss_bytes
from stored_jobs import fill
from table import Figure

JOBS = 100_000
SETTLE_SECONDS = 3.0
WATCH_SECONDS = 5.0
RELEASED_SECONDS = 11.0
"""An agent has returned its free memory after this time."""
RELEASE_MAX_MS = 20
DELETING_THREADS = 32


def measure(bench: Bench) -> Iterator[Figure]:
    """Form the cluster, stop it, write the jobs to its disks, and measure the next start."""
    with bench.running("many-jobs") as cluster:
        directories = [agent.directory for agent in cluster.agents]
    for directory in directories:
        fill(directory, JOBS)
    began = time.perf_counter()
    with bench.running("many-jobs") as cluster:
        agent = cluster.leader_agent
        for each in cluster.agents:
            each.call("GET", "/ready")
        ready = time.perf_counter() - began
        if (stored := agent.call("GET", "/v1/")["mesh"]["jobs"]) != JOBS:
            raise Failed(f"{stored} of {JOBS} jobs are there")
        time.sleep(SETTLE_SECONDS)
        before = cpu_ns(agent.pid)
        time.sleep(WATCH_SECONDS)
        percent = (cpu_ns(agent.pid) - before) / WATCH_SECONDS / 1e7
        megabytes = max(rss_bytes(each.pid) for each in cluster.agents) / 1e6
    goals, what = bench.goals, f"{JOBS:,} jobs stored"
    yield Figure(f"{what}: ready", f"{ready:.1f} s", f"<= {goals.many_ready_s:g} s", met=ready <= goals.many_ready_s)
    yield Figure(
        f"{what}: RSS",
        f"{megabytes:.0f} MB (idle CPU {percent:.2f} %)",
        f"<= {goals.many_rss_mb:g} MB",
        met=megabytes <= goals.many_rss_mb,
    )


def measure_release(bench: Bench) -> Iterator[Figure]:
    """Measure how long the return of free memory holds the event loop, during and after each peak."""

    def delete_half() -> None:
        with ThreadPoolExecutor(DELETING_THREADS) as pool:  # every other job, which leaves the most holes
            list(pool.map(lambda number: agent.read(f"/v1/jobs/stored-{number}", "DELETE"), range(0, JOBS, 2)))

    peaks = {
        "its start": lambda: None,
        "a list of all jobs, and an export": lambda: (agent.read("/v1/jobs"), agent.read("/v1/export")),
        "the pages Overview and Jobs": lambda: (agent.read("/ui"), agent.read("/ui/jobs")),
        "the deletion of half the jobs": delete_half,
        "nothing": lambda: None,
    }
    (directory := bench.directory / "release").mkdir(parents=True)
    agent = TimedAgent(directory, bench.bytecode, os.environ["PATH"])
    try:
        agent.start()
        agent.stop()
        fill(agent.directory, JOBS)
        agent.start()
        for name, make_peak in peaks.items():
            make_peak()
            time.sleep(RELEASED_SECONDS)
            longest_ms, agent.longest_release_ns[0] = agent.longest_release_ns[0] / 1e6, 0
            shown = f"{longest_ms:.1f} ms (then RSS {rss_bytes(agent.pid) / 1e6:.0f} MB)"
            what = f"{JOBS:,} jobs: longest return of memory after {name}"
            yield Figure(what, shown, f"< {RELEASE_MAX_MS} ms", met=longest_ms < RELEASE_MAX_MS)
    finally:
        agent.stop()
