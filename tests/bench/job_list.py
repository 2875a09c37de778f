"""Compares the CPU time of `GET /v1/jobs` in two builds, with jobs that have run. One agent only."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from agents import Agent, Cluster, wait_until
from burst import RUN_SECONDS
from failed import Failed
from load import LoadSpec, generate
from machine import cpu_ns
from pairs import Builds, Row, in_turns

JOBS, MANY_JOBS = 1000, 10_000
CHANGED_JOBS = 10
"""How many jobs run again between two lists."""

STARTED_SECONDS = 2
"""The wait after a start, so that the agent's initial work does not count for the first list."""


class ListedJobs:
    """The jobs of one agent, and how often they have run."""

    def __init__(self, cluster: Cluster) -> None:
        self._agent: Agent = cluster.leader_agent
        self._jobs = 0
        self._runs = 0

    def grow_to(self, count: int) -> None:
        """Create jobs, JOBS at a time, and run each once. They are next due in about 12 hours."""
        agent, hour = self._agent, (time.gmtime().tm_hour + 12) % 24
        job = json.dumps({"name": "listed-@N@", "schedule": f"0 0 {hour} * * *", "timezone": "UTC", "command": "true"})
        while self._jobs < count:
            generate(LoadSpec(agent.port, agent.token, "POST", "/v1/jobs?runoncreate=true", job, self._jobs, JOBS))
            wait_until("the records of all runs", agent.settled, RUN_SECONDS, poll_seconds=0.5)
            self._jobs += JOBS
            self._runs += JOBS

    def first_list_ms(self) -> float:
        """Restart the agent, which empties its caches, and measure a list."""
        self._agent.stop()
        self._agent.start()
        time.sleep(STARTED_SECONDS)
        self._agent.read("/v1/jobs/listed-0")
        return self._list_ms()

    def repeated_list_ms(self, turn: int) -> float:
        """Run CHANGED_JOBS jobs, other ones in each turn, and measure a list."""
        for number in range(turn * CHANGED_JOBS, (turn + 1) * CHANGED_JOBS):
            self._agent.call("POST", f"/v1/jobs/listed-{number % self._jobs}/run?wait=20")
        wait_until("the records of the changed jobs", self._agent.settled, RUN_SECONDS)
        self._runs += CHANGED_JOBS
        return self._list_ms()

    def _list_ms(self) -> float:
        """The agent's CPU time for one list. Raises Failed unless the list has every job, and counts every run."""
        before_ns = cpu_ns(self._agent.pid)
        body = self._agent.read("/v1/jobs")
        used_ms = (cpu_ns(self._agent.pid) - before_ns) / 1e6
        jobs = json.loads(body)
        runs = sum(job["success_count"] for job in jobs)
        if (len(jobs), runs) != (self._jobs, self._runs):
            raise Failed(f"the list has {len(jobs):,} of {self._jobs:,} jobs, and {runs:,} of {self._runs:,} runs")
        return used_ms


def grow_both(sides: Sequence[ListedJobs], count: int) -> None:
    with ThreadPoolExecutor(len(sides)) as threads:
        list(threads.map(lambda side: side.grow_to(count), sides))


def compare(builds: Builds) -> Iterator[Row]:
    with builds.running("list") as clusters:
        sides = [ListedJobs(cluster) for cluster in clusters]

        def repeated(side: int, turn: int) -> float:
            return sides[side].repeated_list_ms(turn)

        grow_both(sides, JOBS)
        name = f"a repeated list of {JOBS:,} jobs, {CHANGED_JOBS} changed, CPU ms"
        yield builds.row(name, in_turns(repeated, builds.turns))
        firsts = in_turns(lambda side, _: sides[side].first_list_ms(), builds.long_turns)
        yield builds.row(f"a first list of {JOBS:,} jobs, CPU ms", firsts)
        grow_both(sides, MANY_JOBS)
        name = f"a repeated list of {MANY_JOBS:,} jobs, {CHANGED_JOBS} changed, CPU ms"
        yield builds.row(name, in_turns(repeated, builds.long_turns))
