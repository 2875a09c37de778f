"""Which runs of several parents must start their child in a story on one machine, and which may."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import product
from operator import attrgetter

from tests.simulation.outcomes.check.removed_parents import removal_of
from tests.simulation.outcomes.check.rounds import rounds_of
from tests.simulation.outcomes.check.runs import Run
from tests.simulation.outcomes.check.stand_ins import Assumption, next_forbidden_time
from tests.simulation.outcomes.check.timeline import SLACK, Span, Timeline, moment, touches_any
from tests.simulation.outcomes.clock import PERIOD
from tests.simulation.outcomes.story import parents_of, scheduled_times


class Joins:
    def __init__(self, child: str, timeline: Timeline, runs: list[Run], assumption: Assumption) -> None:
        self._child, self._timeline, self._assumption = child, timeline, assumption
        runs = removal_of(timeline, child).before(runs)
        self._child_runs = [one for one in runs if one.job == child and one.parent]
        self._parents = parents_of(timeline.options(child))
        successes = [one for one in runs if one.job in self._parents and one.has_succeeded]
        self._successes = sorted(successes, key=lambda one: one.ended)
        self._parent_runs = [run for run in runs if run.job in self._parents]
        self._rounds = rounds_of(timeline, child)
        self._repeats = [one for one in runs if one.job in self._parents and one.origin == "repeat"]

    def completed(self) -> Iterator[list[Run]]:
        """Yield the unused successes of a round, whenever they include the newest run of each parent.

        Nothing more is required of a round once the record does not show whether the child has waited.
        """
        for successes in self._by_round():
            unused: list[Run] = []
            for last in successes:
                unused.append(last)
                ready = [run for run in unused if not self._is_repeated(run, last)]
                if {run.job for run in ready} != set(self._parents):
                    continue
                newest = [
                    max((run for run in ready if run.job == job), key=attrgetter("time")) for job in self._parents
                ]
                complete = max(min(run.ended for run in unused if run.job == job) for job in self._parents)
                if any(self._is_outdated(run, complete, last.ended) for run in newest):
                    continue
                if any(self._may_be_outdated(run, last.ended) for run in newest):
                    break
                yield unused
                unused = []

    def is_outdated(self, run: Run) -> bool:
        """Whether each set of successes that can have started a run includes one that a newer run had replaced."""
        return all(
            any(self._is_outdated(result, self._first_complete(results), run.parent.ended) for result in results)
            or any(self._overtakes_repeat(run, result) for result in results)
            for results in self.combinations(run)
        )

    def _overtakes_repeat(self, run: Run, result: Run) -> bool:
        """Whether a repeat has started the child, while a requested repeat of another parent's result had not ended."""
        repeats = [repeat for repeat in self._repeats if (repeat.job, repeat.time) == (result.job, result.time)]
        is_pending = any(repeat.request.at < run.parent.ended and run.began < repeat.ended for repeat in repeats)
        return is_pending and run.parent.origin == "repeat" and result is not run.parent

    def _first_complete(self, results: tuple[Run, ...]) -> float:
        """Return the earliest moment at which the round of some successes can have been complete."""
        begins = {self._rounds.begin_of(run.time) for run in results}
        in_round = [run for begin in begins for run in self._candidates(begin, self._successes)]
        return max(min(run.ended for run in in_round if run.job == job) for job in self._parents)

    def _newer(self, result: Run) -> list[Run]:
        """Return the other runs of a parent for the time of a result, or for a later one in its round."""
        end = self._rounds.begin_of(result.time) + PERIOD
        runs = [run for run in self._parent_runs if run.job == result.job and result.time <= run.time < end]
        return [run for run in runs if run.time > result.time or run.began > result.began]

    def _is_outdated(self, result: Run, complete: float, now: float) -> bool:
        """Whether a newer run had certainly failed by `now`, or had been running since the round was complete."""
        if result.origin == "repeat":  # the user has chosen its time
            return False
        for run in self._newer(result):
            if run.time == result.time or run.origin == "repeat" or self._next_time(run) is not None:
                continue
            is_running = run.began < complete - 1 and now < run.ended
            has_failed = run.result == "failed" and run.ended < now
            is_masked = now >= self._rounds.begin_of(result.time) + PERIOD  # the next round's run replaces a failure
            is_known = not touches_any(Span(run.began, now), self._timeline.outages)
            if is_known and (is_running or (has_failed and not is_masked)):
                return True
        return False

    def _may_be_outdated(self, result: Run, now: float) -> bool:
        """Whether a newer run of a parent was possibly due by `now`, even if it has never started."""
        until = min(self._timeline.noticed(now) + SLACK, self._rounds.begin_of(result.time) + PERIOD - 1)
        options = self._timeline.options(result.job)
        asked = [request for request in self._timeline.requests if request.job == result.job and request.run]
        asked = [request for request in asked if request.action != "dry_run"]
        asked = [request for request in asked if request is not result.request and request.at <= now + SLACK]
        times = [*scheduled_times(options), *(int(request.time or request.at) for request in asked)]
        has_failed_repeat = any(not run.has_succeeded and run.began <= now for run in self._newer(result))
        return has_failed_repeat or any(result.time < time <= until for time in times)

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
            successes = [one for one in self._successes if enabled.start <= one.ended < enabled.end]
            by_begin = defaultdict(list)
            for one in successes:
                time = self._next_time(one) if self._is_stand_in(one, successes) else one.time
                by_begin[self._rounds.begin_of(time)].append(one)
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

    def _is_stand_in(self, run: Run, successes: list[Run]) -> bool:
        time, begin = self._next_time(run), self._rounds.begin_of(run.time)
        if time is None or self._rounds.begin_of(time) == begin:
            return False
        if self._completes_own_round(run, successes):
            return False
        is_running = run.request is not None and Span(run.began, run.ended).surrounds(moment(time))
        has_jitter = any(jitter for _, jitter in self._timeline.values(run.job, "jitter"))
        if is_running and not has_jitter and self._lacks_a_partner(run, successes):
            return True
        return self._assumption.is_stand_in(self._child, run.job, run.time)

    def _completes_own_round(self, run: Run, successes: list[Run]) -> bool:
        """Whether each other parent had certainly succeeded in the round of a run, and its own job had not."""
        begin = self._rounds.begin_of(run.time)
        if any(self._rounds.begin_of(one.time) == begin for one in self._repeats):
            return False  # the child can wait for the repeat
        earlier = [one for one in self._candidates(begin, successes) if one.ended <= run.ended]
        if any(one.job == run.job and one is not run for one in earlier):
            return False
        waiting = {one.job for one in earlier if self._next_time(one) is None}
        return waiting == set(self._parents) - {run.job}

    def _lacks_a_partner(self, run: Run, successes: list[Run]) -> bool:
        """Whether another parent never succeeds in the round of a run, apart from partners of earlier runs."""
        begin = self._rounds.begin_of(run.time)
        candidates = self._candidates(begin, successes)
        used = sum(
            self._rounds.begin_of(one.time) == begin and successes[0].ended <= one.began < run.ended
            for one in self._child_runs
        )
        if any(one.job == run.job and one.ended < run.began and self._next_time(one) is None for one in candidates):
            used = max(used, 1)  # the round already has a success of this job, even if it still waits for another
        others = set(self._parents) - {run.job}
        return any(sum(one.job == parent for one in candidates) <= used for parent in others)

    def _candidates(self, begin: int, successes: list[Run]) -> list[Run]:
        """Return the successes that possibly count for a round."""
        return [
            one
            for one in successes
            if any(
                time is not None and self._rounds.begin_of(time) == begin for time in (one.time, self._next_time(one))
            )
        ]
