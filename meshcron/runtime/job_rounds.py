"""Tells plans, hints and pages how a job with several parents combines their runs."""

from __future__ import annotations

from datetime import datetime

from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.parents import Parents
from meshcron.core.schedule.rounds import SAMPLE_TICKS
from meshcron.core.schedule.wall_clock import wall_clock
from meshcron.domain.constants import DAY_US, SECOND_US
from meshcron.domain.run_variables import Run, as_of_us, logical_us
from meshcron.formats.pending import ParentRun

WITHOUT_ROUNDS = "Runs when each parent has triggered it since its last start"


class JobRounds:
    """A read-only view of the rounds of one job."""

    def __init__(self, state: State, child: JobState, wall_us: int) -> None:
        self._parents = Parents(state, child, wall_us)
        self._state = state
        self._wall_us = wall_us

    def period(self, parent: int, logical_us: int) -> range | None:
        """Return the logical times of the round of a parent's run. None: that parent has no run for each round."""
        rounds = self._parents.rounds
        return range(*rounds.at(logical_us)) if rounds.slowest and parent not in self._parents.frequent else None

    def time_us(self, parent: int, run: Run) -> int:
        """Return the time that decides the round of a run of a parent, or of the job after that parent."""
        repeat = ParentRun(parent, "", logical_us(run), run.scheduled_wall_us, "repeat")
        return self._parents.time_us(repeat) if as_of_us(run.env) else repeat.time_us

    def times(self, logical_us: int) -> dict[str, dict[str, int]]:
        """Return, for each parent, the scheduled jobs that lead to its run of that round, with their logical times.

        It is empty if the job is not due because a parent has no time, as at a weekend.
        """
        rounds, found = self._parents.rounds, dict[str, dict[str, int]]()
        span = rounds.at(logical_us)
        for parent, roots in self._parents.roots.items():
            for uid, one in roots.items():
                earlier = None if one in rounds.slowest else one.latest_before(span.begin_us, rounds.previous_us(span))
                tick = earlier or one.next_after(span.begin_us - 1)
                if not tick or tick >= span.end_us:
                    return {}
                found.setdefault(self._name(parent), {})[self._name(uid)] = tick
        return found

    def missing(self, logical_us: int) -> list[str]:
        """Return the parents that have no unused result for that round."""
        parents = self._parents
        present = {one.parent for one in parents.counting(parents.join.runs or (), parents.rounds.at(logical_us))}
        return sorted({self._name(uid) for uid in parents.roots.keys() - present} - set(parents.join.parents))

    def describe(self) -> str:
        """Return a sentence such as "Runs after sync (02:30), with dump of 02:00 that day"."""
        parents, ticks = self._parents, self._example()
        first = min(parents.roots)
        if parents.siblings(first) | {first} == parents.roots.keys():
            (root,) = parents.roots[first]
            names = _listed(sorted(map(self._name, parents.roots)))
            return f"Runs after {names}, for the same run of {self._name(root)}"
        if not ticks:
            return WITHOUT_ROUNDS
        last_us, last, zone = ticks.pop()
        at = _local(last_us, zone)
        others = [f"{name} of {_relative(_local(tick, zone), at)}" for tick, name, _ in ticks]
        others += [f"a run of {name} since the previous round" for name in sorted(map(self._name, parents.frequent))]
        example = "for example " if 2 * parents.rounds.interval_us <= DAY_US else ""
        named_zone = f" {zone}" if any(other != zone for *_, other in ticks) else ""
        return f"Runs after {last} ({example}{_clock(at)}{named_zone}), with {_listed(others)}"

    def _example(self) -> list[tuple[int, str, str]]:
        """Return the ticks of the next round that has all parents. The choice changes at most once a day."""
        rounds, at_us = self._parents.rounds, self._wall_us - self._wall_us % DAY_US - 1
        at_us = rounds.at(at_us).end_us - 1
        for _ in range(SAMPLE_TICKS if rounds.slowest else 0):
            at_us = max(one.next_after(at_us) or at_us for one in rounds.slowest)
            if ticks := self._ticks(at_us):
                return ticks
        return []

    def _ticks(self, logical_us: int) -> list[tuple[int, str, str]]:
        """Return the time, name and zone of each parent in a round, in the order of time."""
        parents, times, found = self._parents, self.times(logical_us), []
        for uid in parents.roots.keys() - parents.frequent if times else ():
            name, roots = self._name(uid), parents.roots[uid]
            found.append(max((times[name][self._name(root)], name, one.timezone) for root, one in roots.items()))
        return sorted(found)

    def _name(self, uid: int) -> str:
        return self._state.jobs[uid].job.name


def _local(tick: int, zone: str) -> datetime:
    return datetime.fromisoformat(wall_clock(zone).text(tick // SECOND_US))


def _clock(time: datetime) -> str:
    return time.strftime("%H:%M:%S" if time.second else "%H:%M")


def _relative(time: datetime, later: datetime) -> str:
    days = (later.date() - time.date()).days
    return _clock(time) + {0: " that day", 1: " the day before"}.get(days, f", {days} days before")


def _listed(items: list[str]) -> str:
    *others, last = items
    return f"{', '.join(others)} and {last}" if others else last
