"""Standalone jobs: how late they start, and how much a returning machine's results delay the runs of other jobs."""

from __future__ import annotations

import shlex
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import agents
import lateness
from agents import FORM_SECONDS, Agent, Cluster, wait_until
from bench import Bench
from burst import post
from compare import late_ms
from counting import StartLog
from failed import Failed
from goals import ARRIVAL_LATE_S, STANDALONE_P50_S
from lateness import SETTLE_SECONDS, WATCH_SECONDS, seconds, text
from table import Figure, milliseconds, quantile
from trampolines import waiting_shells

from meshcron.core.leader.leader import HEARING_US
from meshcron.domain.model import HOST_TAG, SECOND_US

JOBS, TICKS = 100, 49
RESULTS = JOBS * TICKS
"""The size of the backlog. A machine stores 5,000 reports, and each job may need one for the start of a run."""

OUTPUT_LINES = 50
OUTPUT = f"seq -f 'copied /srv/data/photos/2026/IMG_%04g.jpg' {OUTPUT_LINES}"
"""Prints 2 KB. The results then fill about three quarters of the bytes that a machine keeps."""

OTHER_JOBS = 20
MANUAL_PER_SECOND = 20
"""Scheduled runs are due only at whole seconds, so few of them coincide with the arrival of the backlog. Manual runs
cover the time between them."""

ARMED_SECONDS = 3
"""Runs are dispatched this far ahead, so the backlog can still delay runs that are due this long after its arrival."""

DELIVER_SECONDS = 10
ARRIVE_SECONDS = 60.0
POLL_SECONDS = 0.1

Record = dict[str, Any]


def only_on(agent: Agent) -> dict[str, object]:
    return {"tags": {HOST_TAG: agent.name}}


def measure_starts(bench: Bench) -> Iterator[Figure]:
    """Measure the start lateness of standalone jobs on one machine. Each job prints its own start time with `date`."""
    file = bench.directory / "standalone-dates.txt"
    command = f'date "+$MESHCRON_SCHEDULED_AT %s.%N" >>{shlex.quote(str(file))}'
    with bench.running("standalone") as cluster:
        job = lateness.JOB | only_on(cluster.leader_agent) | {"standalone": True, "command": command}
        post(cluster.leader_agent, job, lateness.JOBS)
        begin = int(time.time() + SETTLE_SECONDS)
        time.sleep(begin + WATCH_SECONDS - time.time())
        late = [ms / 1e3 for tick in range(begin, begin + WATCH_SECONDS) for ms in late_ms(cluster, file, tick)]
    bare = [one for _ in range(WATCH_SECONDS) for one in waiting_shells(lateness.JOBS)]
    yield Figure(
        f"{lateness.JOBS} standalone jobs due at one instant: lateness, p50 / p99",
        milliseconds([quantile(late, 0.5), quantile(late, 0.99)]),
        f"p50 <= {milliseconds([STANDALONE_P50_S])}",
        f"bare shells {milliseconds([quantile(bare, 0.5), quantile(bare, 0.99)])}",
        quantile(late, 0.5) <= STANDALONE_P50_S,
    )


def fill_backlog(cluster: Cluster, start_log: StartLog) -> Agent:
    """Let the non-voting machine run its jobs while all voters are down. Returns its agent, with all agents stopped."""
    leader = cluster.leader_agent
    name = next(one["Name"] for one in leader.call("GET", "/v1/members") if not one["voter"])
    machine = next(one for one in cluster.agents if one.name == name)
    first = int(time.time()) + DELIVER_SECONDS
    job = only_on(machine) | {
        "name": "away-@N@",
        "schedule": "* * * * * *",
        "command": f"{OUTPUT}; {start_log.command}",
        "standalone": True,
        "starts_at": text(first),
        "expires_at": text(first + TICKS - 1),
    }
    post(leader, job, JOBS)
    time.sleep(max(0.0, first - 1 - time.time()))
    for agent in cluster.others(machine):
        agent.kill()
    wait_until(f"{RESULTS} runs without a leader", lambda: start_log.lines() >= RESULTS, TICKS + DELIVER_SECONDS)
    time.sleep(1)  # the last processes end
    machine.stop()
    return machine


def arrived(leader: Agent) -> int:
    """The number of results that the leader has counted."""
    jobs = leader.call("GET", f"/v1/jobs?q=away-&_start=0&_end={JOBS}")
    return sum(one["success_count"] for one in jobs)


def time_arrival(leader: Agent, machine: Agent) -> tuple[float, float]:
    """Start the machine. Returns the times of the last poll without any of its results, and of the first with all."""
    began = time.time()
    if arrived(leader):
        raise Failed("results have arrived before the machine was back")
    machine.spawn()

    def has_all() -> bool:
        nonlocal began
        asked, count = time.time(), arrived(leader)
        began = began if count else asked
        return count >= RESULTS

    wait_until(f"{RESULTS} results", has_all, ARRIVE_SECONDS, POLL_SECONDS)
    return began, time.time()


def watch_arrival(leader: Agent, machine: Agent) -> tuple[float, float]:
    """Like `time_arrival`, while the leader starts scheduled and manual runs of other jobs."""
    time.sleep(HEARING_US / SECOND_US)  # a leader that has just started waits for all machines before it schedules
    other = only_on(leader) | {"command": "date +%s.%N"}
    post(leader, lateness.JOB | other, OTHER_JOBS)
    kept = {"history": {"runs": int(2 * ARRIVE_SECONDS * MANUAL_PER_SECOND)}}
    leader.call("POST", "/v1/jobs", lateness.MANUAL_JOB | other | kept)

    def later() -> tuple[float, float]:
        time.sleep(2 * SETTLE_SECONDS)
        return time_arrival(leader, machine)

    with ThreadPoolExecutor(1) as pool:
        arrival = pool.submit(later)
        while not arrival.done():
            leader.call("POST", "/v1/jobs/by-hand/run")
            time.sleep(-time.time() % (1 / MANUAL_PER_SECOND))
    time.sleep(ARMED_SECONDS + 2)
    return arrival.result()


def measure_arrival(bench: Bench) -> Iterator[Figure]:
    """Measure how a returning machine's backlog of real results delays other jobs. That machine is added to the
    column's voters."""
    start_log = StartLog(bench.directory / "arrival.txt")
    cluster = agents.create(bench.directory / "arrival", bench.goals.agents + 1, bench.bytecode)
    try:
        cluster.start()
        wait_until("one cluster", lambda: cluster.is_formed(voters=bench.goals.agents), FORM_SECONDS)
        machine = fill_backlog(cluster, start_log)
        voters = Cluster(cluster.others(machine))
        voters.start()
        voters.wait_until_formed()
        began, ended = watch_arrival(voters.leader_agent, machine)
        records = list({one["id"]: one for one in voters.leader_agent.history("")}.values())  # new runs shift the pages
    finally:
        cluster.stop()
    problem = describe_problems(start_log, [one for one in records if one["job_name"].startswith("away-")])
    yield Figure(
        f"{RESULTS:,} results of a machine that returns: all recorded",
        f"{ended - began:.1f} s, {problem or 'none lost or doubled'}",
        "none lost or doubled",
        met=not problem,
    )
    for kind, prefix, after in (("scheduled", "late-", ARMED_SECONDS), ("manual", "by-hand", 0)):
        runs = [one for one in records if one["job_name"].startswith(prefix)]
        before = lateness_of(runs, began - 1.5 * SETTLE_SECONDS, began - SETTLE_SECONDS / 2)
        late = lateness_of(runs, began, ended + after)
        if kind == "scheduled" and len(late) != OTHER_JOBS * (int(ended + after) - int(began)):
            raise Failed(f"{len(late)} scheduled runs in {ended + after - began:.1f} s, not {OTHER_JOBS} each second")
        yield Figure(
            f"- lateness of {len(late)} {kind} runs of other jobs, p50 / max",
            milliseconds([quantile(late, 0.5), max(late)]),
            f"max <= {milliseconds([ARRIVAL_LATE_S])}",
            f"before the return {milliseconds([quantile(before, 0.5), max(before)])}",
            max(late) <= ARRIVAL_LATE_S,
        )


def lateness_of(runs: list[Record], since: float, until: float) -> list[float]:
    """The lateness of the runs that were due between two times, by the time that they print.

    Raises Failed unless there are some, and all have succeeded.
    """
    due = [one for one in runs if since < seconds(one["scheduled_at"]) <= until]
    if (statuses := Counter(one["status"] for one in due)).keys() != {"success"}:
        raise Failed(f"the runs of other jobs in {until - since:.1f} s: {dict(statuses)}")
    return [float(one["output"]) - seconds(one["scheduled_at"]) for one in due]


def describe_problems(start_log: StartLog, records: list[Record]) -> str:
    """Describe the deviations from the rule that each tick ran once, and has one record: a success with its output."""
    whole = (one for one in records if one["status"] == "success" and one["output"].count("\n") == OUTPUT_LINES)
    ticks = len({(one["job_name"], one["scheduled_at"]) for one in whole})
    found = {
        "starts too many": start_log.lines() - RESULTS,
        "without their record": RESULTS - ticks,
        "other records": len(records) - ticks,
    }
    return ", ".join(f"{count} {what}" for what, count in found.items() if count)
