"""Which runs of several parents must start their child in a story on one machine, and which may."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import product

from tests.simulation.outcomes.check.rounds import Rounds, rounds_of
from tests.simulation.outcomes.check.runs import Run
from tests.simulation.outcomes.check.stand_ins import Assumption, next_forbidden_time
from tests.simulation.outcomes.check.timeline import SLACK, Span, Timeline, moment
from tests.simulation.outcomes.clock import PERIOD
from tests.simulation.outcomes.story import parents_of


class Joins:
    def __init__(self, child: str, timeline: Timeline, runs: list[Run], assumption: Assumption) -> None:
        self._child, self._timeline, self._assumption = child, timeline, assumption
        self._child_runs = [one for one in runs if one.job == child and one.parent]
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
        if not run.parent:
            return []
        parent_times = (run.parent.time, self._next_time(run.parent))
        if all(time is None or abs(run.time - time) >= PERIOD for time in parent_times):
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
            successes = [one for one in self._successes if enabled.start <= one.ended < enabled.end]
            by_begin = defaultdict(list)
            for one in successes:
                time = self._next_time(one) if self._is_stand_in(one, successes, rounds) else one.time
                by_begin[rounds.begin_of(time)].append(one)
            yield from by_begin.values()

    def _enabled(self) -> list[Span]:
        return [span for span, is_disabled in self._timeline.values(self._child, "disabled") if not is_disabled]

    # "manual run counts for the next time"

    def _next_time(self, run: Run) -> int | None:
        """Return the time for which a run of a parent is possibly a stand-in."""
        time = next_forbidden_time(self._timeline.options(run.job), run.time)
        if run.origin != "run" or time is None or self._timeline.noticed(run.ended) + SLACK < time:
            return None
        jitters = [jitter for span, jitter in self._timeline.values(run.job, "jitter") if span.end + SLACK > run.time]
        return None if all(jitters) else time

    def _is_stand_in(self, run: Run, successes: list[Run], rounds: Rounds) -> bool:
        time, begin = self._next_time(run), rounds.begin_of(run.time)
        if time is None or rounds.begin_of(time) == begin:
            return False
        if self._completes_own_round(run, successes, rounds):
            return False
        is_running = run.request is not None and Span(run.began, run.ended).surrounds(moment(time))
        has_jitter = any(jitter for _, jitter in self._timeline.values(run.job, "jitter"))
        if is_running and not has_jitter and self._lacks_a_partner(run, successes, rounds):
            return True
        return self._assumption.is_stand_in(self._child, run.job, run.time)

    def _completes_own_round(self, run: Run, successes: list[Run], rounds: Rounds) -> bool:
        """Whether each other parent had certainly succeeded in the round of a run, and its own job had not."""
        begin = rounds.begin_of(run.time)
        if any(rounds.begin_of(one.time) == begin for one in self._repeats):
            return False  # the child can wait for the repeat
        earlier = [one for one in self._candidates(begin, successes, rounds) if one.ended <= run.ended]
        if any(one.job == run.job and one is not run for one in earlier):
            return False
        waiting = {one.job for one in earlier if self._next_time(one) is None}
        return waiting == set(self._parents) - {run.job}

    def _lacks_a_partner(self, run: Run, successes: list[Run], rounds: Rounds) -> bool:
        """Whether another parent never succeeds in the round of a run, apart from partners of earlier runs."""
        begin = rounds.begin_of(run.time)
        candidates = self._candidates(begin, successes, rounds)
        used = sum(
            rounds.begin_of(one.time) == begin and successes[0].ended <= one.began < run.ended
            for one in self._child_runs
        )
        if any(one.job == run.job and one.ended < run.began and self._next_time(one) is None for one in candidates):
            used = max(used, 1)  # the round already has a success of this job, even if it still waits for another
        others = set(self._parents) - {run.job}
        return any(sum(one.job == parent for one in candidates) <= used for parent in others)

    def _candidates(self, begin: int, successes: list[Run], rounds: Rounds) -> list[Run]:
        """Return the successes that possibly count for a round."""
        return [
            one
            for one in successes
            if any(time is not None and rounds.begin_of(time) == begin for time in (one.time, self._next_time(one)))
        ]
