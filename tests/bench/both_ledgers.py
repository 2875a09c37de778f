"""Compares three agents on the embedded log with three agents on a one-member etcd: `scripts/bench --ledgers`.

Both clusters run at the same time and get their load in alternating turns, so a change in the machine's speed affects
both alike. etcd shares the processors and the disk with the agents, and its CPU time counts for its cluster.
"""

from __future__ import annotations

import json
import random
import shutil
import statistics
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

import agents
import failover
import http_post
import sustained
from agents import Cluster
from bench import Bench
from counting import StartLog as Starts
from failed import Failed
from goals import ETCD_KILLED_S, ETCD_SUSTAINED_SHARE
from load import CONNECTIONS, LoadSpec, Report, generate
from machine import cpu_ns, rss_bytes
from table import MET
from trampolines import trampoline_rate

from tests.etcd import PREFIX, Etcd

HEADINGS = ("figure", "embedded", "etcd", "etcd / embedded", "goal", "met")

ETCD_DEFAULTS = ("--heartbeat-interval=100", "--election-timeout=1000")
"""The test fixture shortens these timers, which would raise etcd's idle CPU time."""

SETTLE_SECONDS, IDLE_SECONDS = 2.0, 10.0
REMOVE_SECONDS = 60.0
KILLS, STOPS = 8, 2
POST_TURNS, POST_SECONDS = 2, 3.0

RUN_TURNS, DUE_SECONDS = 2, 10
"""The turns of each cluster in the sustained benchmark, and for how long jobs are due in a turn."""

DRAINED_SECONDS = 3
"""A turn ends when no run has started for this long, so that its backlog cannot load the other cluster's turn."""

JOBS_MIN = 650
"""The lowest load, in runs per second. It is more than two processors can run, even if the limit was measured too low
at a busy moment."""

KEPT_UP_SHARE = 0.95
"""If both clusters run this share of the due runs, the load was too low to find their limits."""


@dataclass(frozen=True)
class Side:
    """One side of the comparison: the cluster on the embedded log, or the cluster on etcd."""

    name: str
    cluster: Cluster
    etcd_pid: int = 0

    def cpu_ms(self) -> float:
        """The CPU time of all agents and etcd so far."""
        pids = [*(agent.pid for agent in self.cluster.agents), self.etcd_pid]
        return sum(cpu_ns(pid) for pid in pids if pid) / 1e6


@dataclass(frozen=True)
class Row:
    name: str
    embedded: str
    etcd: str
    ratio: float | None = None
    goal: str = ""
    met: bool | None = None

    @property
    def cells(self) -> tuple[str, ...]:
        ratio = "" if self.ratio is None else f"{self.ratio:.2f}"
        return self.name, self.embedded, self.etcd, ratio, self.goal, MET[self.met]


def compared(name: str, form: str, values: Sequence[float], goal: str = "", met: bool | None = None) -> Row:
    """A row with a number for each ledger, printed with the format string `form`."""
    embedded, etcd = values
    return Row(name, form.format(embedded), form.format(etcd), etcd / embedded if embedded else None, goal, met)


def idle(bench: Bench, sides: Sequence[Side]) -> Iterator[Row]:
    time.sleep(SETTLE_SECONDS)
    etcd_pid = sides[1].etcd_pid
    before, etcd_before = [side.cpu_ms() for side in sides], cpu_ns(etcd_pid)
    time.sleep(IDLE_SECONDS)
    percent = [(side.cpu_ms() - ms) / IDLE_SECONDS / 10 for side, ms in zip(sides, before, strict=True)]
    etcd_percent = (cpu_ns(etcd_pid) - etcd_before) / IDLE_SECONDS / 1e7
    mib = [max(rss_bytes(agent.pid) for agent in side.cluster.agents) / 2**20 for side in sides]
    yield compared("idle CPU, all processes", "{:.1f} %", percent)
    yield compared("idle RSS, the largest agent", "{:.1f} MiB", mib)
    yield Row("idle CPU and RSS of etcd itself", "", f"{etcd_percent:.1f} %, {rss_bytes(etcd_pid) / 2**20:.1f} MiB")


def one_failover(watched: failover.WatchedCluster, kill: bool) -> float:
    """Kill or freeze the leader. Returns the seconds until the next leader has accepted a write."""
    watched.cluster.wait_until_formed()
    old = watched.cluster.leader_agent
    fault, repair = (failover.kill_agent, old.start) if kill else (failover.pause_agent, old.resume)
    return watched.with_agent_offline(
        old, lambda: failover.seconds_until_write(watched.cluster.others(old), fault(old)), repair
    )


def failovers(bench: Bench, sides: Sequence[Side]) -> Iterator[Row]:
    both = [
        failover.WatchedCluster(
            side.cluster, bench.directory / f"{side.name}-failover.txt", on_etcd=bool(side.etcd_pid)
        )
        for side in sides
    ]
    for watched in both:
        watched.begin(bench.goals.tags)
    baseline = [statistics.median(failover.Baseline.of(side.cluster).writes) * 1e3 for side in sides]
    rng = random.Random(failover.SEED)
    rounds = []
    for kill in [True] * KILLS + [False] * STOPS:
        time.sleep(failover.APART_SECONDS + rng.random())
        rounds.append([one_failover(watched, kill) for watched in both])
    kills, stops = (list(zip(*some, strict=True)) for some in (rounds[:KILLS], rounds[KILLS:]))
    found = [watched.check_ticks() for watched in both]
    for watched in both:
        watched.remove()
    slowest = [max(seconds) for seconds in kills]
    yield compared("a write without a fault, p50", "{:.1f} ms", baseline)
    yield compared(f"fail-over, {KILLS} kills -9, p50", "{:.2f} s", [statistics.median(seconds) for seconds in kills])
    yield compared("- the slowest", "{:.2f} s", slowest, f"< {ETCD_KILLED_S:g} s", slowest[1] < ETCD_KILLED_S)
    yield compared(f"fail-over, the slowest of {STOPS} SIGSTOPs", "{:.2f} s", [max(seconds) for seconds in stops])
    embedded, etcd = (f"{len(one.missing)} / {len(one.doubled)} of {one.ticks}" for one in found)
    yield Row("ticks missing / doubled across them", embedded, etcd, None, "0 / 0", all(one.clean for one in found))


def sleep_until(second: float) -> None:
    time.sleep(max(0.0, second - time.time()))


def one_turn(bench: Bench, side: Side, starts: Starts, jobs: int) -> tuple[float, float]:
    """Recorded runs a second, from the first due time until the last start, and CPU milliseconds for each run.

    The runs are counted after the backlog has drained, because an overloaded agent responds late and with old counts.
    """
    side.cluster.wait_until_formed()
    agent = side.cluster.leader_agent
    before = sustained.recorded(agent)
    begin = sustained.create_jobs(bench, agent, starts.command, jobs, DUE_SECONDS)
    cpu_ms = side.cpu_ms()
    sleep_until(begin + DUE_SECONDS)
    while time.time() < (last_start := starts.path.stat().st_mtime) + DRAINED_SECONDS:
        sleep_until(last_start + DRAINED_SECONDS)
    cpu_ms = side.cpu_ms() - cpu_ms
    side.cluster.wait_until_formed()
    count = sustained.recorded(side.cluster.leader_agent) - before
    agents.wait_until("the removal of the jobs", partial(remove_run_jobs, side), REMOVE_SECONDS)
    return count / max(DUE_SECONDS, last_start - begin), cpu_ms / max(1, count)


def remove_run_jobs(side: Side) -> bool:
    """Delete the jobs of the sustained benchmark. Returns False if a request failed, as it does during an election."""
    agent = side.cluster.leader_agent
    try:
        paths = [f"/v1/jobs/{job['name']}" for job in agent.call("GET", "/v1/jobs") if job["name"].startswith("run-")]
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(partial(agent.call, "DELETE"), paths))
    except Failed:
        return False
    return True


def sustained_runs(bench: Bench, sides: Sequence[Side]) -> Iterator[Row]:
    """Measure the sustained runs per second. Both clusters get the same jobs, one cluster at a time."""
    command = Starts(bench.directory / "limit.txt").command
    limit = trampoline_rate(bench.directory / "limit", sustained.LIMIT_RUNS, command)
    jobs = max(JOBS_MIN, round(limit * bench.goals.sustained_load))
    starts = [Starts(bench.directory / f"{side.name}-sustained.txt") for side in sides]
    terms = [side.cluster.term() for side in sides]
    turns = [
        [one_turn(bench, side, file, jobs) for side, file in zip(sides, starts, strict=True)] for _ in range(RUN_TURNS)
    ]
    elections = [side.cluster.term() - before for side, before in zip(sides, terms, strict=True)]
    rates, costs = ([statistics.mean(turn[at][figure] for turn in turns) for at in range(2)] for figure in range(2))
    doubled = [file.doubled() for file in starts]
    name, goal = f"sustained recorded runs, {jobs} due a second", f">= {ETCD_SUSTAINED_SHARE:.2f}"
    if min(rates) > jobs * KEPT_UP_SHARE:
        yield compared(f"{name} (too few to compare)", "{:,.0f}/s", rates, goal)
    else:
        yield compared(name, "{:,.0f}/s", rates, goal, rates[1] >= rates[0] * ETCD_SUSTAINED_SHARE > 0)
    yield compared("- CPU for each, all processes", "{:.2f} ms", costs)
    yield Row("- elections meanwhile", str(elections[0]), str(elections[1]))
    yield Row("- doubled", str(doubled[0]), str(doubled[1]), None, "0", not any(doubled))


def posts(bench: Bench, sides: Sequence[Side]) -> Iterator[Row]:
    time.sleep(SETTLE_SECONDS)
    far = (time.gmtime().tm_min + 30) % 60  # no job may become due during the measurement
    body = json.dumps(http_post.JOB | {"schedule": f"0 {far} * * * *"})

    def turn(side: Side, number: int) -> Report:
        agent = side.cluster.leader_agent
        spec = LoadSpec(agent.port, agent.token, "POST", "/v1/jobs", body, first=number * 1_000_000)
        spec.seconds, spec.warm_up_seconds = POST_SECONDS, http_post.WARM_UP_SECONDS
        return generate(spec)

    reports = list(zip(*([turn(side, number) for side in sides] for number in range(POST_TURNS)), strict=True))
    rates = [statistics.mean(one.per_second for one in own) for own in reports]
    yield compared(f"durable POST/s at {CONNECTIONS} clients", "{:,.0f}/s", rates)
    yield compared("- latency, p99", "{:.0f} ms", [max(one.p99_s for one in own) * 1e3 for own in reports])


def measure(bench: Bench) -> list[Row]:
    """Start both clusters and etcd, and measure all rows. Raises Failed."""
    if not (shutil.which("etcd") and shutil.which("etcdctl")):
        raise Failed("etcd or etcdctl is missing. On Debian, install the packages etcd-server and etcd-client.")
    rows: list[Row] = []
    with ExitStack() as stack:
        etcd = stack.enter_context(Etcd(bench.directory / "etcd-server", options=ETCD_DEFAULTS))
        assert etcd.members[0].process
        create = partial(agents.create, count=bench.goals.agents, bytecode=bench.bytecode)
        sides = (
            Side("embedded", create(bench.directory / "embedded")),
            Side("etcd", create(bench.directory / "etcd", ledger=etcd.url()), etcd.members[0].process.pid),
        )
        for side in sides:
            stack.callback(side.cluster.stop)
            side.cluster.start()
        for figure in (idle, failovers, sustained_runs, posts):
            began = time.perf_counter()
            for side in sides:
                side.cluster.wait_until_formed()
            if not etcd.dump(f"{PREFIX}/head"):
                raise Failed("the agents with the setting `ledger` have written nothing to etcd")
            rows += figure(bench, sides)
            print(f"{figure.__name__}: {time.perf_counter() - began:.0f} s", file=sys.stderr)
    return rows
