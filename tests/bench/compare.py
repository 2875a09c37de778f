"""The figures that compare this checkout with another commit: `scripts/bench --against COMMIT`.

The speed of a shared machine can change by half within a minute, so two tables in a row cannot be compared. Here the
agents of both builds run at the same time and get their load in short, alternating turns. Each row shows the median of
the ratios of these pairs. Some rows also show a limit: the same work on this machine without an agent.
"""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path

import catch_up
import disk
import followers
import http_get
import http_instant
import http_post
import idle
import instant
import job_list
import kinds
import lateness
import many_jobs
import page
import rare_request
import request_bursts
import request_memory
import sustained
from agents import Agent, Cluster, environment, wait_until
from bare_http import bare_tornado
from bench import Bench
from block_device import why_not
from burst import RUN_SECONDS, post
from counting import StartLog
from failed import Failed
from goals import TWO_MACHINES, WORST_RATIO
from load import CONNECTIONS, LoadSpec, generate
from machine import cpu_ns, private_bytes
from pairs import Builds, Pair, Row, in_turns
from starting import one_start
from table import quantile
from trampolines import trampoline_rate, waiting_shells

GETS, POSTS = 500, 1000
"""The number of requests in one turn."""
LISTED_JOBS = 10
SETTLE_SECONDS = 5
SHOWN_PAGES = ("", *"/jobs /jobs/bench_job /new /upcoming /history /machines /calendars /audit /settings".split())

PERIOD = 4
"""In the lateness figure, each build's jobs are due every 4 s, and 2 s after the other's. An agent arms a tick 3 s
ahead, so neither build has work while the other starts its jobs."""

TICK = """
import tick_cost as t
print(t.cost_together(1000, {0}) if {0} > 1 else t.cost_alone(1000))
"""
"""Prints the cost of a tick. Each build runs its own `tick_cost.py`, because that imports the core."""

FILL = "import pathlib, sys, stored_jobs; stored_jobs.fill(pathlib.Path(sys.argv[1]), {0}, {1})"
"""Stores the jobs of the Overview. Each build runs its own `stored_jobs.py`, because that imports the store."""

STORED_RUNS = 20
"""The executions of each stored job. The 200 of `page.py` take minutes to write."""

FAILED_JOBS = 1000
ERRORS = (1, 10, FAILED_JOBS)
"""The numbers of different error lines among the failed jobs: one group, as many as the Overview shows, and none."""

OVERLOAD_TURNS = 3
"""Each of these turns takes a minute for each build."""

PAGES = 5
"""The number of requests for the Overview in one turn."""


def used_us(cluster: Cluster) -> float:
    """The processor time of all agents so far."""
    return sum(cpu_ns(agent.pid) for agent in cluster.agents) / 1e3


def leader(cluster: Cluster) -> Agent:
    """The current leader. An earlier turn may have caused an election."""
    if len(cluster.agents) > 1:
        cluster.wait_until_formed()
    return cluster.leader_agent


def starts(builds: Builds) -> Iterator[Row]:
    """The start lateness of jobs that are due at the same instant. Each job prints its own start time with `date`."""
    files = [one.directory / "dates.txt" for one in builds.both]
    with builds.running("lateness") as clusters:
        for side, one in enumerate(clusters):
            command = f'date "+$MESHCRON_SCHEDULED_AT %s.%N" >>{shlex.quote(str(files[side]))}'
            job = lateness.JOB | {"schedule": f"{2 * side}-59/{PERIOD} * * * * *", "command": command}
            post(one.leader_agent, builds.both[side].job(job), lateness.JOBS)
        begin = (int(time.time() + SETTLE_SECONDS) // PERIOD + 1) * PERIOD
        ticks, used = range(begin, begin + PERIOD * builds.turns, PERIOD), []
        time.sleep(begin - 0.5 - time.time())
        for tick in ticks:
            before = {one: used_us(one) for one in clusters}
            time.sleep(max(0.0, tick + PERIOD - 0.5 - time.time()))
            used.append([(used_us(one) - before[one]) / lateness.JOBS for one in clusters])
        late = [[late_ms(clusters[side], files[side], tick + 2 * side) for side in (0, 1)] for tick in ticks]
    name = f"{lateness.JOBS} jobs due at one instant: lateness"
    bare = [seconds * 1e3 for _ in range(builds.turns) for seconds in waiting_shells(lateness.JOBS)]
    medians = [[quantile(one, 0.5) for one in pair] for pair in late]
    yield builds.row(f"{name}, p50 in ms", medians, limit=quantile(bare, 0.5))
    # One instant has too few starts for a p99, so all turns are pooled.
    pooled = [quantile((each for pair in late for each in pair[side]), 0.99) for side in (0, 1)]
    yield builds.row(f"{name}, p99 in ms", [pooled], limit=quantile(bare, 0.99))
    yield builds.row("- the last start of each instant, ms", [[max(one) for one in pair] for pair in late])
    yield builds.row("a recorded run, CPU us", used)


def late_ms(cluster: Cluster, file: Path, tick: int) -> list[float]:
    """The lateness of each run of one instant. Raises Failed if a run is missing, doubled or early."""
    query = f"status=success&since={lateness.text(tick)}&until={lateness.text(tick)}"
    wait_until("all runs of a tick", lambda: len(list(cluster.leader_agent.history(query))) == lateness.JOBS, 10)
    lines = map(str.split, file.read_text().splitlines())
    late = [(float(printed) - tick) * 1e3 for due, printed in lines if lateness.seconds(due) == tick]
    if len(late) != lateness.JOBS:
        raise Failed(f"{lateness.JOBS} jobs started {len(late)} times")
    if min(late) < 0:
        raise Failed(f"a job started {-min(late):.1f} ms early")
    return late


def posts(builds: Builds) -> Iterator[Row]:
    far = (time.gmtime().tm_min + 30) % 60  # no job may become due during the measurement
    body = json.dumps(http_post.JOB | {"schedule": f"0 {far} * * * *"})

    def turn(side: int, number: int) -> tuple[float, float]:
        """Post one batch of jobs. Returns the rate, and the CPU time per request until every agent has the jobs."""
        cluster, first = clusters[side], number * POSTS
        agent, before = leader(cluster), used_us(cluster)
        report = generate(LoadSpec(agent.port, agent.token, "POST", "/v1/jobs", body, first=first, count=POSTS))
        wait_until(
            "all posted jobs on every agent",
            lambda: all(one.call("GET", "/v1/")["mesh"]["jobs"] == first + POSTS for one in cluster.agents),
            SETTLE_SECONDS,
        )
        return report.per_second, (used_us(cluster) - before) / POSTS

    with builds.running("post") as clusters:
        pairs = in_turns(turn, builds.turns)
        length = len(json.dumps(leader(clusters[1]).call("GET", "/v1/jobs/post-0"), separators=(",", ":")))
    bare_rate, bare_us = bare_posts(body, length, builds.long_turns * POSTS)
    rates, costs = ([[one[at] for one in pair] for pair in pairs] for at in (0, 1))
    name = f"POST of a job, {CONNECTIONS} connections, per second"
    yield builds.row(name, rates, rate=True, limit=bare_rate)
    yield builds.row("POST of a job, CPU us", costs, limit=bare_us)


def bare_posts(body: str, length: int, count: int) -> tuple[float, float]:
    """The rate of a bare Tornado handler that responds with `length` bytes, and its CPU us for each request."""
    with bare_tornado(length) as (port, pid):
        before = cpu_ns(pid)
        report = generate(LoadSpec(port, "", "POST", "/v1/jobs", body, count=count))
        return report.per_second, (cpu_ns(pid) - before) / 1e3 / count


def at_once(builds: Builds) -> Iterator[Row]:
    def turn(side: int, _: int) -> float:
        took, kept, whole = instant.all_recorded(builds.both[side], leader(clusters[side]))
        if not (kept and whole):
            problem = "the leader or the term changed" if whole else "not every job has one successful record"
            raise Failed(f"{('the other commit', 'this checkout')[side]}: {problem}")
        return took * 1e3

    with builds.running("instant") as clusters:
        pairs = in_turns(turn, builds.long_turns)
    bare_ms = instant.JOBS / trampoline_rate(builds.both[1].directory / "instant-limit", instant.JOBS, "true") * 1e3
    yield builds.row(f"{instant.JOBS:,} jobs due at one instant: all recorded, ms", pairs, limit=bare_ms)


def overloaded(builds: Builds) -> Iterator[Row]:
    """Compare sustained runs. A backlog would outlast its turn, so each turn has a new cluster, which runs alone."""
    ours = builds.both[1]
    for one in builds.both:
        one.directory.mkdir(parents=True, exist_ok=True)
    limit_log = StartLog(ours.directory / "sustained-limit.txt")
    limit = trampoline_rate(ours.directory / "sustained-limit", sustained.LIMIT_RUNS, limit_log.command)

    def turn(side: int, number: int) -> tuple[float, float, int]:
        start_log = StartLog(builds.both[side].directory / f"sustained-{number}.txt")
        measured = sustained.sustained(builds.both[side], start_log, round(limit * ours.goals.sustained_load))
        if doubled := start_log.doubled():
            raise Failed(f"{doubled} runs started twice")
        return measured

    pairs = in_turns(turn, min(builds.turns, OVERLOAD_TURNS), warm_up=0)
    rates, costs, elections = ([[one[at] for one in pair] for pair in pairs] for at in range(3))
    yield replace(builds.row("sustained recorded runs, per second", rates, limit=limit), goal="", met=None)
    yield replace(builds.row("- the leader's CPU ms for each", costs), goal="", met=None)
    yield Row("- elections in all turns", *(str(sum(side)) for side in zip(*elections, strict=True)))


def listing(builds: Builds) -> Iterator[Row]:
    """The wall time of each build's `ls` against its own agent. The warm-up compiles the command's bytecode."""

    def turn(side: int, _: int) -> float:
        bench, directory = builds.both[side], clusters[side].leader_agent.directory
        variables = environment(bench.bytecode, bench.source) | {"MESHCRON_DATA_DIR": str(directory)}
        command, began = [sys.executable, "-m", "meshcron", "ls"], time.perf_counter()
        done = subprocess.run(command, env=variables, cwd=directory.parent, capture_output=True, text=True, check=False)
        took = time.perf_counter() - began
        if done.returncode or done.stdout.count("listed-") != LISTED_JOBS:
            raise Failed(f"ls did not list {LISTED_JOBS} jobs: {done.stderr.strip()}")
        return took * 1e3

    with builds.running("ls") as clusters:
        for one in clusters:
            post(one.leader_agent, http_post.JOB | {"name": "listed-@N@"}, LISTED_JOBS)
        pairs = in_turns(turn, builds.turns)
    bare_ms = quantile((python_start_ms(builds.both[1]) for _ in range(builds.turns)), 0.5)
    yield builds.row(f"`meshcron ls` of {LISTED_JOBS} jobs, ms", pairs, limit=bare_ms)


def python_start_ms(bench: Bench) -> float:
    """The wall time of a Python process that does nothing."""
    variables, began = environment(bench.bytecode, bench.source), time.perf_counter()
    subprocess.run([sys.executable, "-c", ""], env=variables, check=True)
    return (time.perf_counter() - began) * 1e3


def starting(builds: Builds) -> Iterator[Row]:
    pairs = in_turns(lambda side, turn: one_start(builds.both[side], f"up/{turn}")[1] * 1e3, builds.turns)
    yield builds.row("`up` to first run, ms", pairs)


def idling(builds: Builds) -> Iterator[Row]:
    """Compare the idle memory, CPU time and traffic. Both clusters are measured during the same time windows.

    Each turn has new clusters, because the idle CPU time of two agents of one build can differ by a sixth.
    """
    costs = []
    for turn in range(builds.long_turns):
        with builds.running(f"idle-{turn}") as clusters:
            idle.settle(clusters)
            costs.append(idle.watch(clusters))
    yield builds.row("idle, RSS in MiB", [[one.rss_mib for one in pair] for pair in costs])
    used = [[sum(one.cpu_percents) * 10 for one in pair] for pair in costs]
    yield builds.row("idle, CPU ms a second", used)
    if len(clusters[0].agents) > 1:
        sent = [[one.kb_per_second for one in pair] for pair in costs]
        yield builds.row("idle, traffic in kB a second", sent)


def browsed(builds: Builds) -> Iterator[Row]:
    """Compare the private memory of an agent whose pages were shown. Each turn has new agents."""
    pairs = []
    for turn in range(builds.long_turns):
        with builds.running(f"memory-{turn}") as clusters:
            agents = [one.leader_agent for one in clusters]
            for agent in agents:
                agent.call("POST", "/v1/jobs?runoncreate=true", http_get.JOB)
                for path in SHOWN_PAGES:
                    agent.read(f"/ui{path}")
            time.sleep(many_jobs.RELEASED_SECONDS)
            pairs.append([private_bytes(agent.pid) / 2**20 for agent in agents])
    yield builds.row("after its pages were shown, private MiB", pairs)


def writing(builds: Builds) -> Iterator[Row]:
    """Compare what a run writes to the disk. Both clusters are measured during the same runs."""
    if why := why_not():
        yield Row(f"written for each run: not measured: {why}")
        return
    for old, new in zip(*disk.costs(builds.both), strict=True):
        yield builds.row(f"written for each run, {new.role}, kB", [(old.kb, new.kb)], WORST_RATIO)
        yield builds.row("- flushes", [(old.flushes, new.flushes)])
        yield builds.row("- with a sync after each run, kB", [(old.synced_kb, new.synced_kb)])
        name = f"- in {disk.IDLE_SECONDS} s without a run, kB"
        yield Row(name, f"{old.idle_kb:.1f}", f"{new.idle_kb:.1f}", goal="0", met=not new.idle_kb)


def gets(builds: Builds) -> Iterator[Row]:
    def turn(side: int, _: int) -> float:
        agent, before = clusters[side].leader_agent, used_us(clusters[side])
        generate(LoadSpec(agent.port, agent.token, "GET", "/v1/jobs/bench_job", count=GETS))
        return (used_us(clusters[side]) - before) / GETS

    with builds.running("get") as clusters:
        for one in clusters:
            one.leader_agent.call("POST", "/v1/jobs", http_get.JOB)
        pairs = in_turns(turn, builds.turns)
    yield builds.row("GET of a job, CPU us", pairs)


def tick_us(builds: Builds) -> Pair:
    """The cost of a tick in each build. Both run at the same time on one processor, so noise affects both alike."""
    pinned = ["taskset", "--cpu-list", str(min(os.sched_getaffinity(0))), sys.executable, "-c"]
    both = [
        subprocess.Popen(
            [*pinned, TICK.format(one.goals.agents)],
            cwd=one.source / "tests/bench",
            env=environment(one.bytecode, one.source),
            stdout=subprocess.PIPE,
        )
        for one in builds.both
    ]
    printed = [one.communicate()[0] for one in both]
    if not all(printed):
        raise Failed("tick_cost.py failed")
    return [float(text) * 1e6 for text in printed]


def ticks(builds: Builds) -> Iterator[Row]:
    yield builds.row("a tick in the core, CPU us", [tick_us(builds) for _ in range(builds.long_turns)])


def streams(builds: Builds) -> Iterator[Row]:
    """Compare the CPU time with idle event streams. Both agents are measured during the same time windows."""

    def turn() -> Pair:
        before, began = [used_us(one) for one in clusters], time.perf_counter()
        time.sleep(followers.KEEP_ALIVE_SECONDS)
        seconds = time.perf_counter() - began
        return [(used_us(one) - used) / 1e3 / seconds for one, used in zip(clusters, before, strict=True)]

    with builds.running("events") as clusters:
        old, new = (one.leader_agent for one in clusters)
        with followers.following(old), followers.following(new):
            time.sleep(followers.SETTLE_SECONDS)
            pairs = [turn() for _ in range(builds.long_turns)]
    yield builds.row(f"{followers.CLIENTS:,} idle event streams, CPU ms a second", pairs)


def overviews(builds: Builds) -> Iterator[Row]:
    """Compare a repeated Overview of jobs with a stored history, and of jobs that have run, some of which then fail."""
    with builds.running("page") as clusters:
        directories = [one.leader_agent.directory for one in clusters]
    with ThreadPoolExecutor(len(directories)) as threads:
        list(threads.map(fill_for_page, builds.both, directories))
    with builds.running("page") as clusters:
        yield from repeated_overview(builds, clusters, "stored jobs")
    with builds.running("page-posted") as clusters, ThreadPoolExecutor(len(clusters)) as threads:
        list(threads.map(post_and_run, (one.leader_agent for one in clusters)))
        yield from repeated_overview(builds, clusters, "posted jobs")
        for errors in ERRORS:
            list(threads.map(partial(fail_jobs, errors=errors), (one.leader_agent for one in clusters)))
            jobs = f"jobs, {FAILED_JOBS:,} failed, {FAILED_JOBS // errors:,} with each error"
            yield from repeated_overview(builds, clusters, jobs)


def repeated_overview(builds: Builds, clusters: Sequence[Cluster], jobs: str) -> Iterator[Row]:
    """A request without `X-Page-State` never gets the result of an earlier one."""

    def turn(side: int, _: int) -> tuple[float, float]:
        agent, before = clusters[side].leader_agent, used_us(clusters[side])
        took = quantile((page.seconds_of(agent, page.PAGE) for _ in range(PAGES)), 0.5)
        return took * 1e3, (used_us(clusters[side]) - before) / 1e3 / PAGES

    if not all(f"{page.JOBS:,} jobs".encode() in one.leader_agent.read(page.PAGE) for one in clusters):
        raise Failed(f"the Overview does not show {page.JOBS:,} jobs")
    time.sleep(SETTLE_SECONDS)
    pairs = in_turns(turn, builds.turns)
    times, costs = ([[one[at] for one in pair] for pair in pairs] for at in (0, 1))
    yield builds.row(f"a repeated Overview of {page.JOBS:,} {jobs}, ms", times)
    yield builds.row("- CPU ms", costs)


def run_posted(agent: Agent, count: int, command: str) -> None:
    """Create or replace the first jobs of the Overview, and run each once. They are next due in 12 hours."""
    hour = (time.gmtime().tm_hour + 12) % 24
    job = {"name": "posted-@N@", "schedule": f"0 0 {hour} * * *", "timezone": "UTC", "command": command}
    generate(LoadSpec(agent.port, agent.token, "POST", "/v1/jobs?runoncreate=true", json.dumps(job), count=count))
    wait_until("the records of all runs", agent.settled, RUN_SECONDS, poll_seconds=1)


def fail_jobs(agent: Agent, errors: int) -> None:
    """Make FAILED_JOBS of the posted jobs fail, with this many different error lines."""
    command = f"seq 100; echo connection to db$((${{MESHCRON_JOB#posted-}} % {errors})) refused; exit 1"
    run_posted(agent, FAILED_JOBS, command)
    newest = list(islice(agent.history("status=failed"), FAILED_JOBS))
    failed, found = agent.call("GET", "/v1/stats")["jobs"]["failed"], len({one["output"] for one in newest})
    if (failed, found) != (FAILED_JOBS, errors):
        raise Failed(f"{failed:,} of {FAILED_JOBS:,} jobs failed, with {found:,} of {errors:,} errors")


def post_and_run(agent: Agent) -> None:
    run_posted(agent, page.JOBS, "true")
    if (succeeded := len(list(agent.history("status=success")))) != page.JOBS:
        raise Failed(f"{succeeded:,} of {page.JOBS:,} jobs succeeded")


def fill_for_page(bench: Bench, directory: Path) -> None:
    """Write the jobs of the Overview and their executions into the data directory of a stopped agent."""
    command = [sys.executable, "-c", FILL.format(page.JOBS, STORED_RUNS), str(directory)]
    variables = environment(bench.bytecode, bench.source)
    if subprocess.run(command, cwd=bench.source / "tests/bench", env=variables, check=False).returncode:
        raise Failed("stored_jobs.py failed")


BY_NAME: dict[str, Callable[[Builds], Iterator[Row]]] = {
    "http-burst": request_bursts.compare_arrival,
    "http-pattern": request_bursts.compare_pattern,
    "http-cpu": kinds.compare_requests,
    "http-memory": request_memory.compare,
    "http-rare": rare_request.compare,
}
"""These figures are compared only if the command line names them."""
FIGURES: dict[str, Callable[[Builds], Iterator[Row]]] = {
    "lateness": starts,
    "post": posts,
    "catchup": catch_up.compare,
    "instant": at_once,
    "sustained": overloaded,
    "kinds": kinds.compare,
    "http": http_instant.compare,
    "ls": listing,
    "starting": starting,
    "idle": idling,
    "memory": browsed,
    "disk": writing,
    "get": gets,
    "list": job_list.compare,
    "tick": ticks,
    "events": streams,
    "page": overviews,
    **BY_NAME,
}
ALONE = frozenset({"kinds", "http", "ls", "starting", "memory", "list", "events", "page", *BY_NAME})
"""The figures that are measured only with one agent."""
TOGETHER = frozenset({"catchup"})
"""The figures that are measured only with three voters."""


def figures_of(agents: int) -> list[str]:
    if agents == TWO_MACHINES.agents:
        return ["idle"]
    excluded = TOGETHER if agents == 1 else ALONE
    return [name for name in FIGURES if name not in excluded]
