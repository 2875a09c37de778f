"""Compares this checkout with another commit: `scripts/bench --against COMMIT`.

The speed of a shared machine can change by half within a minute, so two tables in a row cannot be compared. Here the
agents of both builds run at the same time and get their load in short, alternating turns. Each row shows the median of
the ratios of these pairs. All figures are costs: a ratio below 1 means that this checkout is better.
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import http_get
import http_post
import lateness
from agents import ROOT, Cluster, environment, wait_until
from bench import Bench
from failed import Failed
from load import Order, generate
from machine import cpu_ns, rss_bytes
from starting import one_start

TURNS = 21
LONG_TURNS = 5
"""The number of turns for a figure that takes several seconds each time."""
REQUESTS = 500
"""The requests of one turn."""
IDLE_SECONDS = 4.0
SETTLE_SECONDS = 5

TICK = "import tick_cost as t; print(t.cost_together(1000, {0}) if {0} > 1 else t.cost_alone(1000))"
"""Prints the cost of a tick. Each build runs its own `tick_cost.py`, because that imports the core."""

Pair = Sequence[float]
"""One figure of the other commit, and the same figure of this checkout."""


def check_out(commit: str, folder: Path) -> Path:
    """Clone a commit of this repository into `folder`. Raises Failed."""

    def git(where: Path, *words: str) -> str:
        return subprocess.run(["git", *words], cwd=where, capture_output=True, text=True, check=True).stdout.strip()

    try:
        found = git(ROOT, "rev-parse", "--verify", "--end-of-options", f"{commit}^{{commit}}")
        git(ROOT, "clone", "--shared", "--no-checkout", ".", str(folder))
        git(folder, "checkout", found)
    except (OSError, subprocess.CalledProcessError):
        raise Failed(f"git cannot check out {commit!r}. Try: git log --oneline") from None
    return folder


def row(name: str, pairs: Sequence[Pair]) -> str:
    """A line of the table: both medians, the median ratio, and the quartiles of the ratios."""
    theirs, ours = (statistics.median(side) for side in zip(*pairs, strict=True))
    low, middle, high = statistics.quantiles((new / old for old, new in pairs), method="inclusive")
    return f"| {name} | {theirs:,.1f} | {ours:,.1f} | {middle:.2f} | {low:.2f} to {high:.2f} |"


def in_turns(measure: Callable[..., float], both: Sequence[object]) -> list[Pair]:
    """Call `measure(side, turn)` for both sides. They take turns to go first. The first pair only warms up."""
    pairs: list[Pair] = []
    for turn in range(TURNS + 1):
        step = -1 if turn % 2 else 1
        pairs.append([measure(side, turn) for side in both[::step]][::step])
    return pairs[1:]


def used_us(cluster: Cluster) -> float:
    """The processor time of all agents so far."""
    return sum(cpu_ns(agent.pid) for agent in cluster.agents) / 1e3


def idle(clusters: Sequence[Cluster]) -> Iterator[str]:
    time.sleep(SETTLE_SECONDS)
    used, memory = [], []
    for _ in range(LONG_TURNS):
        before = {one: used_us(one) for one in clusters}
        time.sleep(IDLE_SECONDS)
        used.append([(used_us(one) - before[one]) / 1e3 / IDLE_SECONDS for one in clusters])
        memory.append([max(rss_bytes(agent.pid) for agent in one.agents) / 2**20 for one in clusters])
    yield row("idle, RSS in MiB", memory)
    yield row("idle, CPU ms a second", used)


def request_us(method: str, path: str, body: str, cluster: Cluster, turn: int) -> float:
    """The processor time of one request."""
    agent, before = cluster.entrance, used_us(cluster)
    generate(Order(agent.port, agent.token, method, path, body, first=turn * REQUESTS, count=REQUESTS))
    return (used_us(cluster) - before) / REQUESTS


def requests(clusters: Sequence[Cluster]) -> Iterator[str]:
    for one in clusters:
        one.entrance.call("POST", "/v1/jobs", http_get.JOB)
    yield row("GET of a job, CPU us", in_turns(partial(request_us, "GET", "/v1/jobs/bench_job", ""), clusters))
    far = (time.gmtime().tm_min + 30) % 60  # no job may become due during the measurement
    body = json.dumps(http_post.JOB | {"schedule": f"0 {far} * * * *"})
    yield row("POST of a job, CPU us", in_turns(partial(request_us, "POST", "/v1/jobs", body), clusters))


def runs(bench: Bench, clusters: Sequence[Cluster]) -> Iterator[str]:
    """One build runs its jobs in the even seconds, the other build in the odd seconds."""
    for second, one in enumerate(clusters):
        body = json.dumps(bench.job(lateness.JOB) | {"schedule": f"{second}-59/2 * * * * *"})
        generate(Order(one.entrance.port, one.entrance.token, "POST", "/v1/jobs", body, count=lateness.JOBS))
    begin = int(time.time() + SETTLE_SECONDS) // 2 * 2 + 2
    ticks, used = range(begin, begin + 2 * TURNS, 2), []
    time.sleep(begin - 0.2 - time.time())
    for tick in ticks:
        before = {one: used_us(one) for one in clusters}
        time.sleep(max(0.0, tick + 1.8 - time.time()))
        used.append([(used_us(one) - before[one]) / lateness.JOBS for one in clusters])
    late = [[late_ms(one, tick + second) for second, one in enumerate(clusters)] for tick in ticks]
    yield row("a recorded run, CPU us", used)
    yield row(f"start lateness of {lateness.JOBS} jobs, p50 in ms", late)


def late_ms(cluster: Cluster, tick: int) -> float:
    """The median lateness of the runs of one second. Raises Failed if a run is missing."""
    records = partial(
        cluster.entrance.history, f"status=success&since={lateness.text(tick)}&until={lateness.text(tick)}"
    )
    wait_until("all runs of a tick", lambda: len(list(records())) == lateness.JOBS, SETTLE_SECONDS)
    return statistics.median(lateness.seconds(record["started_at"]) - tick for record in records()) * 1e3


def tick_us(benches: Sequence[Bench]) -> Pair:
    """Both cores compute at the same time on one processor, so the same disturbances hit both."""
    pinned = ["taskset", "--cpu-list", str(min(os.sched_getaffinity(0))), sys.executable, "-c"]
    both = [
        subprocess.Popen(
            [*pinned, TICK.format(one.goals.agents)],
            cwd=one.source / "tests/bench",
            env=environment(one.bytecode, one.source),
            stdout=subprocess.PIPE,
        )
        for one in benches
    ]
    printed = [one.communicate()[0] for one in both]
    if not all(printed):
        raise Failed("tick_cost.py failed")
    return [float(text) * 1e6 for text in printed]


def compare(bench: Bench, commit: str, source: Path) -> Iterator[str]:
    """The lines of one column's table. `source` is the checkout of `commit`."""
    theirs, ours = both = (
        replace(bench, folder=bench.folder / "a", source=source),
        replace(bench, folder=bench.folder / "b"),
    )
    yield f"| {bench.goals.column} | {commit} | this checkout | ratio | middle half of the ratios |"
    yield "| --- | ---: | ---: | ---: | --- |"
    for one in both:
        with one.running("compiled"):  # compiling takes time and memory
            pass
    if bench.goals.agents == 1:
        yield row("`up` to first run, ms", in_turns(lambda one, turn: one_start(one, f"up/{turn}")[1] * 1e3, both))
    with theirs.running("requests") as old, ours.running("requests") as new:
        yield from idle((old, new))
        yield from requests((old, new))
    with theirs.running("runs") as old, ours.running("runs") as new:
        yield from runs(bench, (old, new))
    yield row("a tick in the core, CPU us", [tick_us(both) for _ in range(LONG_TURNS)])
