"""Searches for slow leaks: what two agents use in the second half of 100,000 runs, after the first has filled their
caches and logs."""

from __future__ import annotations

import os
import statistics
import sys
from collections import defaultdict
from contextlib import closing, suppress
from pathlib import Path

import psutil
from failed import Failed
from leak_load import Load
from receiver import receiving
from table import Figure

from tests.integration.mesh.real_cluster import RealCluster

ROUNDS = 100
RUNS_PER_ROUND = 1000
ROUNDS_PER_RECONNECT = 5

RSS_GROWTH_MB_MAX = 2
"""In 50,000 runs, this is 40 bytes a run."""

LEVEL = 1.1
"""The peak of the second half may be this multiple of the first half's, because the number of parallel runs varies."""

RSS, DESCRIPTORS, THREADS, DISK = "RSS in MB", "descriptors", "threads", "data directory in MB"


class Usage:
    """The peaks of one agent in each round."""

    def __init__(self, role, agent):
        self._role = role
        self._directory = agent.directory
        self._process = psutil.Process(agent.process.pid)  # so an agent that ends fails the figure
        self._samples = defaultdict(list)
        self._peaks = defaultdict(list)

    def sample(self):
        self._samples[RSS].append(self._process.memory_info().rss / 1e6)
        self._samples[DESCRIPTORS].append(self._process.num_fds())
        self._samples[THREADS].append(self._process.num_threads())

    def end_round(self):
        """Record the peaks of a round, and return them as text."""
        self._samples[DISK].append(allocated_bytes(self._directory) / 1e6)
        for name, values in self._samples.items():
            self._peaks[name].append(max(values))
        self._samples.clear()
        return f"{self._role}: " + ", ".join(f"{name} {values[-1]:.4g}" for name, values in self._peaks.items())

    def figures(self):
        half = ROUNDS // 2
        middle, end = (statistics.median(self._peaks[RSS][at - ROUNDS_PER_RECONNECT : at]) for at in (half, ROUNDS))
        yield Figure(
            f"{self._role}: {RSS}, after each half",
            f"{middle:.1f} / {end:.1f}",
            f"grows by less than {RSS_GROWTH_MB_MAX}",
            met=end - middle < RSS_GROWTH_MB_MAX,
        )
        for name in DESCRIPTORS, THREADS, DISK:
            first, second = max(self._peaks[name][:half]), max(self._peaks[name][half:])
            yield Figure(
                f"{self._role}: {name}, peak of each half",
                f"{first:.3g} / {second:.3g}",
                f"at most {LEVEL} times",
                met=second <= first * LEVEL,
            )


def allocated_bytes(directory):
    total = 0
    for parent, directories, files in os.walk(directory):
        for name in directories + files:
            with suppress(FileNotFoundError):  # the agent is running
                total += Path(parent, name).lstat().st_blocks * 512
    return total


def play(load, usages):
    def sample():
        for usage in usages:
            usage.sample()

    for number in range(1, ROUNDS + 1):
        for _ in range(RUNS_PER_ROUND):
            load.step(sample)
            if load.runs >= number * RUNS_PER_ROUND:
                break
        else:
            raise Failed(f"the jobs stopped after {load.runs} runs")
        print(f"{load.runs} runs", *(usage.end_round() for usage in usages), sep="; ", file=sys.stderr)
        load.restart_the_visitor()
        load.announce_a_stranger()
        if number % ROUNDS_PER_RECONNECT == 0:
            load.reconnect()


def measure(bench):
    cluster = RealCluster(bench.directory / "leaks", ["web1", "web2", "visitor"])
    cluster["visitor"].flags += ("--voter", "never")
    for agent in cluster.agents:
        agent.module = "tests.short_retention"
        agent.flags += ("--notify-local", "127.0.0.1")
    with closing(cluster), receiving() as receiver:
        cluster.start(voters=1)
        load = Load(cluster, receiver)
        usages = [Usage("leader" if agent is cluster.leader else "standby", agent) for agent in load.measured]
        load.begin()
        play(load, usages)
    if missing := {"alert", "job"} - {path for path, _ in receiver.requests}:
        raise Failed(f"no HTTP request arrived for: {', '.join(sorted(missing))}")
    for usage in usages:
        yield from usage.figures()
