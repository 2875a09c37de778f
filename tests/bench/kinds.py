"""Measures the CPU time of the agent and all its descendants for a run of each kind of job, relative to `true`."""

from __future__ import annotations

import math
import statistics
import time
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace

from agents import Agent, wait_until
from bench import Bench
from failed import Failed
from goals import KIND_RATIOS, request_goals
from instant import ARMED_SECONDS
from lateness import text
from machine import tree_cpu_ns
from pairs import LONG_TURNS, Builds, Row, in_turns
from receiver import Receiver, receiving, trusting
from table import Figure, unmeasured

from tests.certificates import certificate

JOBS = 25
POST_SECONDS, JOB_POST_SECONDS = 0.3, 0.02
"""The time for posting a burst: a fixed part, and a part for each job."""
RUN_SECONDS = 120.0
QUIET_SECONDS, QUIET_NS = 0.25, 5_000_000
"""An agent and its descendants are idle if they use less than 5 ms of CPU time in 250 ms."""

SECRET, SECRET_VALUE = "BENCH_TOKEN", "open-sesame-0123456789"
PATTERN = r"^d\w+e$"
"""It matches the receiver's response, but does not occur in it, so a job must evaluate it."""
REQUEST_KINDS, REQUEST_ROUNDS = ("`true`", "http", "https", "http with a secret"), 3
NO_HTTPS = "it needs the system's CA bundle, unshare, and root or user namespaces"


@dataclass(frozen=True)
class Kind:
    """The fields of a job, and for an HTTP job the receiver and the Authorization header that must arrive there."""

    fields: dict[str, object]
    receiver: Receiver | None = None
    authorization: str | None = None


TRUE = Kind({"command": "true"})


def http(receiver: Receiver, *, with_secret: bool = False, with_pattern: bool = False) -> Kind:
    """A job that posts a small JSON body to a path with its own name."""
    config: dict[str, object] = {"method": "POST", "url": receiver.url + "/${MESHCRON_JOB}", "body": '{"full": true}'}
    fields: dict[str, object] = {"executor": "http", "executor_config": config}
    if with_pattern:
        config["expectBody"] = PATTERN
    if not with_secret:
        return Kind(fields, receiver)
    config["headers"] = {"Authorization": f"Bearer ${{{SECRET}}}"}
    return Kind(fields | {"secrets": [SECRET]}, receiver, f"Bearer {SECRET_VALUE}")


def wait_until_recorded(agent: Agent, seconds: float) -> None:
    """Wait for the final records. The agent is asked only when it is idle, because each request costs CPU time."""

    def is_idle() -> bool:
        before = tree_cpu_ns(agent.pid)
        time.sleep(QUIET_SECONDS)
        return tree_cpu_ns(agent.pid) - before < QUIET_NS

    wait_until("the records of all runs", lambda: is_idle() and agent.settled(), seconds)


def verify(agent: Agent, kind: Kind, names: Sequence[str], due: int) -> None:
    """Raise Failed unless each job has one record, a success, and its request has arrived exactly once."""
    records = [one for one in agent.history(f"since={text(due)}") if one["job_name"] in names]
    if bad := next((one for one in records if one["status"] != "success"), None):
        raise Failed(f"{bad['job_name']} has the status {bad['status']}: {bad.get('output', '').strip()}")
    if sorted(one["job_name"] for one in records) != sorted(names):
        raise Failed(f"not each of {len(names)} jobs has one record: there are {len(records)}")
    if kind.receiver:
        arrived = Counter(kind.receiver.requests.pop() for _ in range(len(kind.receiver.requests)))
        expected = Counter((name, kind.authorization) for name in names)
        if arrived != expected:
            missing, extra = (expected - arrived).total(), (arrived - expected).total()
            raise Failed(f"of {len(names)} requests, {missing} did not arrive; {extra} were repeated or wrong")


def schedule(agent: Agent, kind: Kind, count: int) -> tuple[list[str], int]:
    """Post jobs that are due at one instant. Returns their names and that instant, just before they are dispatched."""
    due = math.ceil(time.time() + POST_SECONDS + count * JOB_POST_SECONDS + ARMED_SECONDS)
    names = [f"kind-{due}-{number}" for number in range(count)]
    for name in names:
        agent.call("POST", "/v1/jobs", kind.fields | {"name": name, "schedule": f"@at {text(due)}"})
    time.sleep(max(0, due - ARMED_SECONDS - 0.1 - time.time()))
    require_undispatched(due)
    return names, due


def require_undispatched(due: int) -> None:
    if time.time() > due - ARMED_SECONDS:
        raise Failed("posting the jobs took until they were dispatched")


def burst_ms(agent: Agent, kind: Kind, count: int = JOBS) -> float:
    """Run new jobs at one instant. Returns the CPU time of a run, from its dispatch to its final record."""
    names, due = schedule(agent, kind, count)
    before = tree_cpu_ns(agent.pid)
    require_undispatched(due)
    time.sleep(max(0, due - time.time()))
    wait_until_recorded(agent, RUN_SECONDS)
    used = tree_cpu_ns(agent.pid) - before
    verify(agent, kind, names, due)
    return used / 1e6 / count


def run_now(agent: Agent, kind: Kind, names: Sequence[str]) -> None:
    """Create jobs without a schedule, and start a run of each."""
    for name in names:
        agent.call("POST", "/v1/jobs?runoncreate=true", kind.fields | {"name": name, "schedule": "@manually"})


def compile_requests(bench: Bench) -> None:
    """Compile the bytecode that requests need, in an agent of its own. The measured agent then starts as a new one."""
    with receiving() as receiver, bench.running("http-compiled") as cluster:
        agent, kind, began = cluster.leader_agent, http(receiver, with_pattern=True), time.time()
        names = [f"compiled-{time.time_ns()}-{number}" for number in range(2)]
        run_now(agent, kind, names)
        wait_until_recorded(agent, RUN_SECONDS)
        verify(agent, kind, names, int(began))


def costs(benches: Sequence[Bench], rounds: int, only: Collection[str] = ()) -> dict[str, list[Sequence[float]]]:
    """For each kind and round, the CPU ms of a run in each build. `https` is absent if it cannot be measured."""
    figure = "some-kinds" if only else "kinds"
    directory = benches[-1].directory / f"{figure}-tls"
    directory.mkdir(parents=True)
    cert, key = certificate(directory, "IP:127.0.0.1")
    prefix = trusting(cert)
    with receiving() as plain, receiving(cert, key) as secured, ExitStack() as stack:
        kinds = {
            "`true`": TRUE,
            "http": http(plain),
            **({"https": http(secured)} if prefix else {}),
            "http with a secret": http(plain, with_secret=True),
            "a command with a secret": Kind(TRUE.fields | {"secrets": [SECRET]}),
            "a command with an output pattern": Kind(TRUE.fields | {"fail_on_output": "ERROR|FATAL"}),
        }
        kinds = {name: kind for name, kind in kinds.items() if name in only or not only}
        agents = [bench.create(figure).leader_agent for bench in benches]
        for agent in agents:
            agent.prefix = prefix
            stack.callback(agent.stop)
            agent.start()
            agent.call("PUT", f"/v1/secrets/{SECRET}", {"value": SECRET_VALUE})
        order = list(kinds.values())
        bursts = in_turns(
            lambda side, turn: burst_ms(agents[side], order[turn % len(order)]),
            rounds * len(order),
            warm_up=len(order),
            sides=len(agents),
            cycle=len(order),
        )
    return {name: bursts[at :: len(order)] for at, name in enumerate(kinds)}


def ratios(measured: dict[str, list[Sequence[float]]], name: str) -> list[Sequence[float]]:
    """For each round and build, the cost of a kind divided by that of `true`."""
    rounds = zip(measured[name], measured["`true`"], strict=True)
    return [[cost / base for cost, base in zip(*one, strict=True)] for one in rounds]


def measure(bench: Bench) -> Iterator[Figure]:
    measured = costs([bench], LONG_TURNS)
    for name, rounds in measured.items():
        cost = f"{statistics.median(one[0] for one in rounds):.1f} ms"
        if name == "`true`":
            yield Figure(f"CPU time of a run with its processes, {JOBS} at once: `true`", cost)
            continue
        ratio, goal = statistics.median(one[0] for one in ratios(measured, name)), KIND_RATIOS.get(name)
        shown = f"{ratio:.1f} times `true`, {cost}"
        yield (
            Figure(f"- {name}", shown, f"<= {goal:g} times", met=ratio <= goal) if goal else Figure(f"- {name}", shown)
        )
    if "https" not in measured:
        yield unmeasured("- https", f"<= {KIND_RATIOS['https']:g} times", NO_HTTPS)


def compare(builds: Builds) -> Iterator[Row]:
    return compared(builds, costs(builds.both, builds.long_turns))


def compare_requests(builds: Builds) -> Iterator[Row]:
    """A shorter comparison, of only the HTTP jobs and `true`."""
    return compared(builds, costs(builds.both, min(builds.turns, REQUEST_ROUNDS), REQUEST_KINDS))


def compared(builds: Builds, measured: dict[str, list[Sequence[float]]]) -> Iterator[Row]:
    """The rows for the cost of each kind of job. The goals for the ratios to `true` apply to this checkout."""
    for name, pairs in measured.items():
        worst = request_goals(builds.both[0].source).https_cpu if name == "https" else None
        yield builds.row(f"a run with its processes, {name}, CPU ms", pairs, worst)
        if name != "`true`":
            relative = ratios(measured, name)
            row = replace(builds.row("- times `true`", relative), goal="", met=None)
            if goal := KIND_RATIOS.get(name):
                ours = statistics.median(pair[1] for pair in relative)
                row = replace(row, ours=f"{ours:.2f}", goal=f"this checkout <= {goal:g}", met=ours <= goal)
            yield row
    if "https" not in measured:
        yield Row(f"https: not measured: {NO_HTTPS}")
