"""The rounds of a child with several parents, as the manual defines them. Each parent is due once in a period."""

from __future__ import annotations

from typing import NamedTuple

from tests.simulation.outcomes.check.timeline import Timeline
from tests.simulation.outcomes.clock import PERIOD
from tests.simulation.outcomes.story import parents_of


class Rounds(NamedTuple):
    second: int
    """The second of each period at which a round begins."""

    def begin_of(self, time: int) -> int:
        """Return the beginning of the latest round that had begun at a logical time."""
        return time - (time - self.second) % PERIOD


def rounds_of(timeline: Timeline, child: str) -> Rounds:
    """A round begins after the longest gap between the parents' times, which is the rest of the day before a story."""
    return Rounds(min(timeline.options(parent)["second"] for parent in parents_of(timeline.options(child))))
