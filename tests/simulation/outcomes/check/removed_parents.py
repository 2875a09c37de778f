"""An edit that leaves the child of two parents with one, in a story on one machine."""

from __future__ import annotations

from math import inf
from typing import NamedTuple

from tests.simulation.outcomes.check.runs import Run
from tests.simulation.outcomes.check.timeline import Timeline
from tests.simulation.outcomes.clock import PERIOD


class Removal(NamedTuple):
    child: str
    at: float = inf
    """Infinite if the child keeps its parents."""
    remaining: str = ""

    def before(self, runs: list[Run]) -> list[Run]:
        """Return the runs that belong to the time with several parents."""
        return [run for run in runs if self.at == inf or (run.began if run.job == self.child else run.ended) < self.at]

    def triggers(self, runs: list[Run]) -> list[tuple[Run, float]]:
        """Return the successes that start the child from the edit on, each with the moment at which it is due."""
        own = [run for run in runs if run.job == self.remaining]
        found = [(run, run.ended) for run in own if run.has_succeeded and run.ended >= self.at]
        newest = max((run for run in own if run.began < self.at), key=lambda run: run.time, default=None)
        if newest and newest.has_succeeded and newest.ended < self.at < newest.time + PERIOD:
            is_used = any(run.job == self.child and newest.ended <= run.began < self.at for run in runs)
            found += [] if is_used else [(newest, self.at)]
        return found


def removal_of(timeline: Timeline, child: str) -> Removal:
    _, *later = timeline.values(child, "parents")
    return next((Removal(child, span.start, str(parents)) for span, parents in later), Removal(child))
