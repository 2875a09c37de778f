"""Measures the CPU time of the agent and all its descendants for a run of each kind of job, relative to `true`."""

from __future__ import annotations

import math
import statistics
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass

from agents import Agent, wait_until
from bench import Bench
from failed import Failed
from goals import KIND_RATIOS
from instant import ARMED_SECONDS
from lateness import text
from machine import tree_cpu_ns
from pairs import LONG_TURNS, in_turns
from receiver import Receiver, receiving, trusting
from table import Figure, unmeasured

from tests.certificates import certificate

JOBS = 25
POST_SECONDS = 2.5
"""The time for posting the jobs of a burst."""
RUN_SECONDS = 120.0
QUIET_SECONDS, QUIET_NS = 0.25, 5_000_000
"""An agent and its descendants are idle if they use less than 5 ms of CPU time in 250 ms."""

SECRET, SECRET_VALUE = "BENCH_TOKEN", "open-sesame-0123456789"
NO_HTTPS = "it needs the system's CA bundle, unshare, and root or user namespaces"


@dataclass(frozen=True)
class Kind:
    """The fields of a job, and for an HTTP job the receiver and the Authorization header that must arrive there."""

    fields: dict[str, object]
    receiver: Receiver | None = None
    authorization: str | None = None


TRUE = Kind({"command": "true"})


def http(receiver: Receiver, *, with_secret: bool = False) -> Kind:
    """A job that posts a small JSON body to a path with its own name."""
    config: dict[str, object] = {"method": "POST", "url": receiver.url + "/${MESHCRON_JOB}", "body": '{"full": true}'}
    fields: dict[str, object] = {"executor": "http", "executor_config": config}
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


def burst_ms(agent: Agent, kind: Kind) -> float:
    """Run JOBS new jobs at one instant. Returns the CPU time of a run, from its dispatch to its final record."""
    due = math.ceil(time.time() + POST_SECONDS + ARMED_SECONDS)
    names = [f"kind-{due}-{number}" for number in range(JOBS)]
    for name in names:
        agent.call("POST", "/v1/jobs", kind.fields | {"name": name, "schedule": f"@at {text(due)}"})
    time.sleep(max(0, due - ARMED_SECONDS - 0.1 - time.time()))
    before = tree_cpu_ns(agent.pid)
    if time.time() > due - ARMED_SECONDS:
        raise Failed("posting the jobs took until they were dispatched")
    time.sleep(max(0, due - time.time()))
    wait_until_recorded(agent, RUN_SECONDS)
    used = tree_cpu_ns(agent.pid) - before
    verify(agent, kind, names, due)
    return used / 1e6 / JOBS


def costs(benches: Sequence[Bench], rounds: int) -> dict[str, list[Sequence[float]]]:
    """For each kind and round, the CPU ms of a run in each build. `https` is absent if it cannot be measured."""
    directory = benches[-1].directory / "kinds-tls"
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
        agents = [one.create("kinds").leader_agent for one in benches]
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
