"""Measures the web UI of a large cluster: 5,000 jobs with a million executions in one day.

The figures are the response time of the Overview, the longest time for which it blocks the event loop (the slowest
response of `/health` meanwhile), and the delay of ticks while 50 people have it open.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from agents import Agent
from bench import Bench
from readers import JOB, SETTLE_SECONDS, watched
from stored_jobs import fill
from table import Figure, milliseconds

JOBS = 5_000
RUNS = 200
"""Executions of each job in the last day."""
READERS = 50
REQUESTS = 20
PAGE = "/ui/"
PAGE_MAX_S = 1.0
BLOCKING_MAX_S = 0.05
DELAY_MAX_S = 0.05


def seconds_of(agent: Agent, path: str) -> float:
    """The time from a request until the last byte of its response."""
    began = time.perf_counter()
    agent.read(path)
    return time.perf_counter() - began


def slowest(agent: Agent, until: Event) -> float:
    """Request `/health` repeatedly until `until` is set, and return the slowest time."""
    worst = 0.0
    while not until.is_set():
        worst = max(worst, seconds_of(agent, "/health"))
    return worst


def time_requests(agent: Agent, requests: int, path: str = PAGE) -> tuple[list[float], float]:
    """The response times of `path`, and the slowest response of `/health` meanwhile."""
    done = Event()
    with ThreadPoolExecutor(1) as other:
        small = other.submit(slowest, agent, done)
        try:
            times = []
            for _ in range(requests):
                times.append(seconds_of(agent, path))
                time.sleep(0.1)
        finally:
            done.set()
        return times, small.result()


def open_page(agent: Agent, path: str, at: float, until: float) -> None:
    """Reload the page as a browser does while jobs run each second (web/static/live.js). Each request names the state
    of the current page. The pause after it is 30 times its duration, between one second and ten."""
    time.sleep(max(0.0, at - time.time()))
    state = ""
    while time.time() < until:
        began = time.perf_counter()
        page = agent.read(path, X_Page_State=state).decode()
        rest = min(10.0, max(1.0, 30 * (time.perf_counter() - began)))
        if page:  # an empty response means that the page is still current
            state = page.partition('data-state="')[2].partition('"')[0]
        time.sleep(rest)


def measure(bench: Bench) -> Iterator[Figure]:
    """Write the jobs and executions to disk, then start the agents and measure."""
    with bench.running("page") as cluster:
        directories = [agent.directory for agent in cluster.agents]
    for directory in directories:
        fill(directory, JOBS, RUNS)
    with bench.running("page") as cluster:
        agent = cluster.leader_agent
        first = seconds_of(agent, PAGE)
        times, small = time_requests(agent, REQUESTS)
        name = f"Overview of {JOBS:,} jobs, {JOBS * RUNS:,} executions"
        yield Figure(
            f"{name}: first, slowest of {REQUESTS}",
            milliseconds([first, max(times)]),
            f"<= {PAGE_MAX_S:g} s",
            met=max(first, *times) <= PAGE_MAX_S,
        )
        yield Figure(
            "- the slowest small answer beside it",
            milliseconds([small]),
            f"<= {BLOCKING_MAX_S * 1e3:g} ms",
            met=small <= BLOCKING_MAX_S,
        )
        _, loading = time_requests(agent, 1, "/metrics")
        yield Figure("- a small answer beside the first /metrics", milliseconds([loading]))
        scrapes, small = time_requests(agent, REQUESTS, "/metrics")
        yield Figure(
            "- later /metrics, the slowest; a small answer beside it",
            milliseconds([max(scrapes), small]),
            f"small <= {BLOCKING_MAX_S * 1e3:g} ms",
            met=small <= BLOCKING_MAX_S,
        )
        agent.call("POST", "/v1/jobs", bench.job(JOB))
        time.sleep(SETTLE_SECONDS)
        quiet, idle = watched(agent, PAGE, 0)
        late, share = watched(agent, PAGE, READERS, open_page)
        yield Figure(
            f"- {READERS} open pages: the latest tick",
            f"{milliseconds([max(late)])}, {share:.0%} of a processor",
            f"max <= {DELAY_MAX_S * 1e3:g} ms more",
            f"none {milliseconds([max(quiet)])}, {idle:.0%}",
            max(late) - max(quiet) <= DELAY_MAX_S,
        )
