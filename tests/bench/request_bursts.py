"""Compares bursts of HTTP jobs: when their requests arrive, and when the runs end that search their response."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from agents import Agent, Cluster
from goals import request_goals
from kinds import RUN_SECONDS, Kind, http, schedule, verify, wait_until_recorded
from lateness import seconds, text
from loss import hog
from pairs import Builds, Row, in_turns
from receiver import receiving

JOBS, BURSTS = 100, 3
PATTERN_JOBS = 50


@dataclass(frozen=True)
class Burst:
    """The time from the due instant until the last request has arrived, and until the last run has ended."""

    arrived_ms: float
    ended_ms: float


def run_burst(agent: Agent, kind: Kind, count: int) -> Burst:
    """Run new HTTP jobs at one instant. Raises Failed unless each request arrives once, and each run succeeds."""
    assert kind.receiver
    names, due = schedule(agent, kind, count)
    time.sleep(max(0, due - time.time()))
    arrived = kind.receiver.wait_for(count)
    wait_until_recorded(agent, RUN_SECONDS)
    verify(agent, kind, names, due)
    ended = max(seconds(record["finished_at"]) for record in agent.history(f"since={text(due)}"))
    return Burst((arrived - due) * 1e3, (ended - due) * 1e3)


def compare_arrival(builds: Builds) -> Iterator[Row]:
    """Each build has one agent for all its bursts. The first burst counts too."""
    with receiving() as receiver, builds.running("http-burst") as clusters:
        kind = http(receiver)
        pairs = in_turns(lambda side, _: run_burst(clusters[side].leader_agent, kind, JOBS), BURSTS, warm_up=0)
    name = f"{JOBS} HTTP jobs due at one instant: all requests have arrived, ms"
    goal = request_goals(builds.both[0].source).hundred_arrived
    yield builds.row(name, [[burst.arrived_ms for burst in pair] for pair in pairs], goal)


def compare_pattern(builds: Builds) -> Iterator[Row]:
    """The search follows the response, so only the end of the runs includes it."""

    def rows(clusters: Sequence[Cluster], kind: Kind, name: str, warm_up: int) -> list[Row]:
        pairs = in_turns(
            lambda side, _: run_burst(clusters[side].leader_agent, kind, PATTERN_JOBS), builds.long_turns, warm_up
        )
        return [
            builds.row(
                f"{name}: all requests have arrived, ms", [[old.arrived_ms, new.arrived_ms] for old, new in pairs]
            ),
            builds.row("- the last run ends, ms", [[old.ended_ms, new.ended_ms] for old, new in pairs]),
        ]

    name = f"{PATTERN_JOBS} HTTP jobs with a pattern"
    with receiving() as receiver, builds.running("http-pattern") as clusters:
        kind = http(receiver, with_pattern=True)
        yield from rows(clusters, kind, name, warm_up=1)
        with hog():
            yield from rows(clusters, kind, f"{name}, beside a busy loop", warm_up=0)
