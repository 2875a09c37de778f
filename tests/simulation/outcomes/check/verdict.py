"""The rules of the outcome check by name, and what it has found in one story."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from tests.simulation.outcomes.check.exceptions import EXCEPTIONS
from tests.simulation.outcomes.clock import time_of_day

RULES = {
    # Work that was not done
    "never": "did not succeed, and nobody was notified",
    "dropped": "did not start, although nothing was in its way",
    "late": "started late, although nothing was in its way",
    "killed": "was killed without a reason",
    # Work that must not be done
    "twice": "ran twice",
    "date": "ran under a wrong logical time or date",
    "mixed": "combined results of different rounds",
    "outdated": "used a result of a parent that had a newer run",
    "unwanted": "ran although the user had withdrawn or stopped it",
    "machine": "ran on a wrong machine",
    "condition": "ran against its conditions",
    "overlap": "ran beside a run that excludes it",
    "unstopped": "was not stopped",
    # What the user is shown
    "green": "failed or was missed, but the job needs no attention",
    "red": "needs attention without a reason",
    "false alert": "caused an alert without a reason",
    "error": "could not be changed or started, although the cluster had a leader",
    "accepted": "was changed by a request that stops or doubles work unasked, or selects nothing",
    "refused": "could not be paused, although it has a machine",
    # The simulation
    "busy loop": "never became idle",
    "invariant": "broke an invariant of the simulator",
}


class Violation(NamedTuple):
    rule: str
    job: str
    time: float
    detail: str = ""

    def __str__(self) -> str:
        text = f"{self.rule}: {self.job} for {time_of_day(self.time)} {RULES[self.rule]}"
        return f"{text} ({self.detail})" if self.detail else text


class Verdict:
    def __init__(self) -> None:
        self.exceptions = Counter[str]()
        """How often each exception was needed."""
        self._violations: set[Violation] = set()

    @property
    def violations(self) -> list[Violation]:
        return sorted(self._violations, key=lambda one: (one.time, one))

    def violate(self, rule: str, job: str, time: float, detail: str = "") -> None:
        assert rule in RULES, rule
        self._violations.add(Violation(rule, job, time, detail))

    def allow(self, name: str) -> None:
        assert name in EXCEPTIONS, name
        self.exceptions[name] += 1
