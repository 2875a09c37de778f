"""What both checks share about the exception "manual run counts for the next time".

A *stand-in* is a manual run of a parent that counts for its job's next time, which `forbid` has skipped. The record
does not always show whether a run is one: it can end within seconds of that time, or the round before can be in doubt.
Such a story is judged under each assumption, and one of them must explain all that has happened.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations

from tests.simulation.outcomes.check.verdict import Verdict
from tests.simulation.outcomes.record import Record
from tests.simulation.outcomes.story import Options, scheduled_times

Doubt = tuple[str, str, int]
"""The name of a child, and the job and the logical time of a manual run that may be a stand-in for it."""


class Assumption:
    """Says which of the doubtful runs are stand-ins, and notes the runs about which it was asked."""

    def __init__(self, stand_ins: tuple[Doubt, ...] = ()) -> None:
        self._stand_ins = stand_ins
        self.doubts: set[Doubt] = set()

    def is_stand_in(self, child: str, parent: str, time: int) -> bool:
        self.doubts.add((child, parent, time))
        return (child, parent, time) in self._stand_ins


def best_verdict(judge: Callable[[Record, Assumption], Verdict], record: Record) -> Verdict:
    """Return the verdict with the fewest violations. Without a doubtful run, the record is judged only once."""
    without_stand_ins = Assumption()
    verdicts = [judge(record, without_stand_ins)]
    doubts = sorted(without_stand_ins.doubts)
    for count in range(1, len(doubts) + 1):
        for stand_ins in combinations(doubts, count):
            if verdicts[-1].violations:
                verdicts.append(judge(record, Assumption(stand_ins)))
    return min(verdicts, key=lambda verdict: len(verdict.violations))


def next_forbidden_time(options: Options, time: int) -> int | None:
    """Return the time for which a manual run with this logical time can stand in. The caller checks the jitter."""
    if options.get("concurrency") != "forbid" or "standalone" in options:
        return None
    return next((scheduled for scheduled in scheduled_times(options) if scheduled > time), None)
