"""Which runs of several parents must start their child in a story on one machine, and which may."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import product

from tests.simulation.outcomes.check.rounds import rounds_of
from tests.simulation.outcomes.check.runs import Run
from tests.simulation.outcomes.check.timeline import Span, Timeline
from tests.simulation.outcomes.clock import PERIOD
from tests.simulation.outcomes.story import parents_of


class Joins:
    def __init__(self, child: str, timeline: Timeline, runs: list[Run]) -> None:
        self._child, self._timeline = child, timeline
        self._parents = parents_of(timeline.options(child))
        successes = [one for one in runs if one.job in self._parents and one.has_succeeded]
        self._successes = sorted(successes, key=lambda one: one.ended)
        self._repeats = [one for one in runs if one.job in self._parents and one.origin == "repeat"]

    def completed(self) -> Iterator[list[Run]]:
        """Yield the unused successes of a round, whenever they include one of each parent."""
        for successes in self._by_round():
            unused: list[Run] = []
            for one in successes:
                unused.append(one)
                if {each.job for each in unused if not self._is_repeated(each, one)} == set(self._parents):
                    yield unused
                    unused = []

    def combinations(self, run: Run) -> list[tuple[Run, ...]]:
        """Return the sets of successes, one of each parent and all of one round, that can have started a run."""
        if not run.parent or abs(run.time - run.parent.time) >= PERIOD:
            return []
        found = []
        for successes in self._by_round():
            earlier = [one for one in successes if one.ended <= run.began]
            by_parent = [[one for one in earlier if one.job == parent] for parent in self._parents]
            found += [some for some in product(*by_parent) if run.parent in some]
        return found

    def counts_twice(self, runs: list[Run]) -> bool:
        """Whether some runs of the child can only be explained by using a success of a parent twice."""
        choices = product(*filter(None, map(self.combinations, runs)))
        return all(len(set().union(*choice)) < sum(map(len, choice)) for choice in choices)

    def _is_repeated(self, result: Run, last: Run) -> bool:
        """Whether the child waits for a repeat of a result when `last` ends."""
        repeats = [one for one in self._repeats if (one.job, one.time) == (result.job, result.time)]
        if last.origin == "repeat":
            return any(one.request.at < last.ended < one.ended for one in repeats)
        return any(each.at < last.ended < each.ended for one in repeats for each in one.processes)

    def _by_round(self) -> Iterator[list[Run]]:
        """A run that ends while the child is disabled does not count, and disabling discards the earlier ones."""
        for enabled in self._enabled():
            rounds = next(one for one in rounds_of(self._timeline, self._child) if enabled.start < one.valid.end)
            by_begin = defaultdict(list)
            for one in self._successes:
                if enabled.start <= one.ended < enabled.end:
                    by_begin[rounds.begin_of(one.time)].append(one)
            yield from by_begin.values()

    def _enabled(self) -> list[Span]:
        return [span for span, is_disabled in self._timeline.values(self._child, "disabled") if not is_disabled]
