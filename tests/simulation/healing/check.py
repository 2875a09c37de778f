"""Checks that a disturbance leaves no lasting trace. It needs no model, because the undisturbed play is the reference.

The same jobs are played twice for 12 periods, once with disturbances in the periods 2 to 4. From period 8 on, both
plays must start the same processes after the same results of their parents, and show the same statuses. No child may
start before its parents have succeeded for its logical time.

Usage: python -m tests.simulation.healing.check FILE
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from meshcron.domain.run_variables import LOGICAL_TIME, PARENT
from tests.simulation.healing.player import HEALED, HealingPlayer
from tests.simulation.healing.stories import story_of
from tests.simulation.outcomes.check.cluster.tasks import logical_time
from tests.simulation.outcomes.clock import PERIOD, time_of_day
from tests.simulation.outcomes.cluster_player import LAST_SECOND
from tests.simulation.outcomes.playing import play
from tests.simulation.outcomes.record import Record
from tests.simulation.outcomes.story import Story, parents_of, parse

LAST_TIME = LAST_SECOND - 5
"""A run for a later time may not have started when the play ends."""


def failure_of(seed: int, *, with_record: bool = True) -> str:
    """Return the report of a seed's story, or "" if it heals."""
    story = story_of(seed)
    record = play(story, HealingPlayer)
    return _report(story, record, with_record=with_record) if any(violations(story, record)) else ""


def violations(story: Story, record: Record) -> Iterator[str]:
    """Yield each violation as `RULE: DETAILS`."""
    reference = undisturbed(story)
    if reason := _abort_reason(record) or _abort_reason(reference):
        yield f"aborted: {reason}"
        return
    for job in story.jobs.keys() - {one.job for one in reference.processes if one.at >= HEALED}:
        yield f"never: {job} does not run, even undisturbed"
    yield from _differences("starts", _starts(story, record), _starts(story, reference))
    yield from _differences("statuses", _statuses(record), _statuses(reference))
    yield from _early_starts(story, record, reference)


def undisturbed(story: Story) -> Record:
    """Play the jobs of a story without its steps, on the embedded log."""
    machines = {name: {"role": options["role"]} for name, options in story.machines.items()}
    return _played(str(Story(story.jobs, (), machines)))


@cache
def _played(text: str) -> Record:
    return play(parse(text), HealingPlayer)


def _abort_reason(record: Record) -> str:
    if record.busy_loop is not None:
        return "an agent never became idle"
    if any(LOGICAL_TIME not in one.variables for one in record.processes):
        return "a process has no logical time"
    return record.broken_invariant


def _differences(rule: str, actual: Iterator[str], expected: Iterator[str]) -> Iterator[str]:
    counts = Counter(actual)
    counts.subtract(expected)
    yield from (f"{rule}: unexpected: {one}" for one in +counts)
    yield from (f"{rule}: missing: {one}" for one in -counts)


def _successes(record: Record, job: str, until: float = LAST_SECOND) -> set[int]:
    """Return the logical times for which a job has succeeded."""
    own = (one for one in record.processes if one.job == job)
    return {logical_time(one) for one in own if one.result == "success" and one.ended <= until}


def _starts(story: Story, record: Record) -> Iterator[str]:
    """Describe each process of the last periods, with the newest time for which each of its parents had succeeded."""
    for one in record.processes:
        if one.at < HEALED + 1 or logical_time(one) >= LAST_TIME:
            continue
        text = f"{one.job} for {time_of_day(logical_time(one))} on {one.machine}"
        for parent in parents_of(story.jobs[one.job]):
            if times := _successes(record, parent, one.at):
                text += f", after {parent} for {time_of_day(max(times))}"
        yield text


def _statuses(record: Record) -> Iterator[str]:
    for one in record.statuses:
        status = one.text.partition(":")[0]
        yield f"{one.job} is {status} at {time_of_day(one.at)}" + ", and needs attention" * one.needs_attention


def _early_starts(story: Story, record: Record, reference: Record) -> Iterator[str]:
    """A recent success for a time off the schedule, as after a manual run or an edit, may stand in for the due one.

    So may any recent success of a parent that runs more often than its child.
    """
    for one in (one for one in record.processes if PARENT in one.variables):
        for parent in parents_of(story.jobs[one.job]):
            scheduled = _successes(reference, parent)
            due = max((time for time in scheduled if time <= logical_time(one)), default=None)
            done = _successes(record, parent, one.at)
            if due is None or due in done:
                continue
            is_frequent = len(scheduled) > 1.5 * len(_successes(reference, one.job))
            substitutes = done if is_frequent else done - scheduled
            if not any(time > due - PERIOD for time in substitutes):
                yield f"early: {one.job} starts at {time_of_day(one.at)}, without {parent} for {time_of_day(due)}"


def _report(story: Story, record: Record, *, with_record: bool = True) -> str:
    """Return a story with its violations and what has happened as comments."""
    comments = list(violations(story, record))
    if with_record:
        comments += ["", *str(record).splitlines()]
    return "\n".join((str(story), *(f"# {one}".strip() for one in comments)))


if __name__ == "__main__":
    stored = parse(Path(sys.argv[1]).read_text())
    print(_report(stored, play(stored, HealingPlayer)))
