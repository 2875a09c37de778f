"""What the user expects of a child with several parents: it combines their results of the same minute."""

from __future__ import annotations

from itertools import product

from tests.simulation.outcomes.check.runs import Run
from tests.simulation.outcomes.check.timeline import SLACK, Span, touches_any
from tests.simulation.outcomes.check.work import Task, Work
from tests.simulation.outcomes.clock import PERIOD


def combinations(work: Work, run: Run) -> list[tuple[Run, ...]]:
    """Return the sets of results, one of each parent, that a child's run can have combined without mixing rounds.

    A manual run is for no particular round.
    """
    candidates = [
        [run.parent]
        if parent == run.parent.job
        else [one for one in work.runs_of(parent) if one.has_succeeded and one.ended <= run.began]
        for parent in work.parents(run.job)
    ]
    return [
        some for some in product(*candidates) if len({one.time // PERIOD for one in some if one.origin != "run"}) < 2
    ]


def has_late_parent(work: Work, task: Task) -> bool:
    """Whether a parent's run of this round has ended after another parent's next time."""
    number = task.time // PERIOD
    return not task.runs and _is_late(work, task.job, number, number + 1)


def has_late_result(work: Work, job: str, time: int) -> bool:
    """Whether a parent's run of an earlier round has ended after another parent's time in the round of `time`."""
    number = time // PERIOD
    return any(_is_late(work, job, earlier, number) for earlier in range(number))


def _is_late(work: Work, job: str, number: int, later: int) -> bool:
    return any(
        late.job != other.job and work.open(late).end >= other.due.start - SLACK
        for late, other in product(_tasks(work, job, number), _tasks(work, job, later))
    )


def has_disabled_parent(work: Work, task: Task) -> bool:
    spans = [span for parent in work.parents(task.job) for span in work.timeline.disabled(parent)]
    return not task.runs and touches_any(task.due, spans)


def is_completed_manually(work: Work, task: Task) -> bool:
    """Whether a manual run or a repeat of a parent has taken that parent's place in this round."""
    number = task.time // PERIOD
    start = min(one.due.start for one in _tasks(work, task.job, number))
    return not task.runs and any(
        one.has_succeeded
        and Span(start, task.due.end).touches(Span(one.ended, work.active(one).end))
        and (one.origin == "run" or (one.origin == "repeat" and one.time // PERIOD == number))
        for parent in work.parents(task.job)
        for one in work.runs_of(parent)
    )


def is_shifted(work: Work, job: str, at: float) -> bool:
    """Whether the child was last enabled between the runs of its parents."""
    enabled = max((one.end for one in work.timeline.disabled(job) if one.end <= at + SLACK), default=None)
    if enabled is None:
        return False
    for number in range(int(enabled // PERIOD) + 2):
        spans = [work.open(one) for one in _tasks(work, job, number)]
        if spans and Span(min(spans).start, max(one.end for one in spans)).touches(Span(enabled, enabled)):
            return True
    return False


def has_early_repeat(work: Work, job: str, time: int) -> bool:
    """Whether a parent was repeated after the child was enabled, and before the first scheduled run of this round."""
    results = [one for parent in work.parents(job) for one in work.runs_of(parent)]
    for enabled in (one.end for one in work.timeline.disabled(job)):
        later = sorted((one for one in results if one.ended > enabled), key=lambda one: one.ended)
        first = next((one for one in later if one.origin == "schedule"), None)
        early = later[: later.index(first)] if first and first.time // PERIOD == time // PERIOD else []
        if any(one.origin == "repeat" and one.has_succeeded for one in early):
            return True
    return False


def _tasks(work: Work, job: str, number: int) -> list[Task]:
    """Return the scheduled tasks of a job's parents in one round."""
    parents = work.parents(job)
    return [
        one for one in work.tasks if one.job in parents and one.kind == "recurring" and one.time // PERIOD == number
    ]
