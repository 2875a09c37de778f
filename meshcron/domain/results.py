"""The result of a run: the worst outcome of its executions, not counting attempts that were retried.

Statuses are plain strings here, so that the command line can use this module without loading the model.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import NamedTuple, TypeVar

FAILURES = frozenset({"failed", "timeout", "lost"})
"""The outcomes that count as failures. A retry may follow them."""

_WORST_FIRST = ("running", "waiting", "armed", "failed", "timeout", "lost", "killed", "success", "skipped")
"""Statuses in order of precedence. A run with an unfinished execution has no result yet, and a run is skipped only if
it ran nowhere."""

Item = TypeVar("Item")


class Attempt(NamedTuple):
    """The fields of an execution that determine the result of its run."""

    number: int
    machine: str
    status: str


def decisive(executions: Iterable[Item], attempt_of: Callable[[Item], Attempt]) -> list[Item]:
    """Return the executions that determine the result of one run. Skipped ones count only if there are no others."""
    every = list(executions)
    return last_attempts((one for one in every if attempt_of(one).status != "skipped"), attempt_of) or every


def last_attempts(executions: Iterable[Item], attempt_of: Callable[[Item], Attempt]) -> list[Item]:
    """The executions of one run that no retry has replaced, ordered by attempt.

    A retry replaces one failure of the previous attempt, preferably on its own machine.
    """
    ordered = sorted(((attempt_of(one), one) for one in executions), key=lambda pair: pair[0].number)
    failures: defaultdict[int, list[int]] = defaultdict(list)
    for at, (attempt, _) in enumerate(ordered):
        if attempt.status in FAILURES:
            failures[attempt.number].append(at)
    replaced: set[int] = set()
    moved: list[Attempt] = []
    for retry, _ in ordered:
        earlier = failures[retry.number - 1]
        same = next((at for at in earlier if ordered[at][0].machine == retry.machine), None)
        if same is None:
            moved.append(retry)
        else:
            earlier.remove(same)
            replaced.add(same)
    replaced.update(failures[retry.number - 1].pop(0) for retry in moved if failures[retry.number - 1])
    return [one for at, (_, one) in enumerate(ordered) if at not in replaced]


def worst(statuses: Iterable[str]) -> str:
    """Return the result of a run, given the statuses of its decisive executions. `statuses` must not be empty."""
    return min(statuses, key=_WORST_FIRST.index)
