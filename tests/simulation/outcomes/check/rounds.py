"""The rounds of a child with several parents, as the manual defines them. Each parent is due once in a period."""

from __future__ import annotations

from itertools import pairwise
from math import inf
from typing import NamedTuple

from tests.simulation.outcomes.check.timeline import Span, Timeline
from tests.simulation.outcomes.clock import PERIOD
from tests.simulation.outcomes.story import parents_of


class Rounds(NamedTuple):
    valid: Span
    """When the child has these rounds. They can change only if it is enabled, and its parents are distant."""
    second: int
    """The second of each period at which a round begins."""

    def begin_of(self, time: int) -> int:
        """Return the beginning of the latest round that had begun at a logical time."""
        return time - (time - self.second) % PERIOD


def rounds_of(timeline: Timeline, child: str) -> list[Rounds]:
    seconds = [timeline.options(one)["second"] for one in parents_of(timeline.options(child))]
    added = [one.at for one in timeline.edits(child) if one.action in ("add", "restore")]
    enabled = [one.end for one in timeline.disabled(child) if one.end < inf]
    changes: list[tuple[float, int]] = []
    for at in sorted([*added, *enabled]):
        second = _first(seconds, at)
        if not changes or changes[-1][1] != second:
            changes.append((at, second))
    return [Rounds(Span(start, end), second) for (start, second), (end, _) in pairwise([*changes, (inf, 0)])]


def _first(seconds: list[int], enabled: float) -> int:
    """Times within less than a quarter of the period belong together. Of others, the first that was due begins."""
    for first in seconds:
        if all((one - first) % PERIOD < PERIOD / 4 for one in seconds):
            return first
    return min(seconds, key=lambda one: (one - enabled) % PERIOD)
