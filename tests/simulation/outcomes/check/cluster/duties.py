"""Splits a task into duties. A *duty* is one process that is due: a first attempt, a retry or a rerun."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise

from tests.simulation.outcomes.check.cluster.fleet import Fleet
from tests.simulation.outcomes.check.cluster.legs import Attempt, Leg
from tests.simulation.outcomes.check.cluster.spans import DETECTION, MINUTE, padded
from tests.simulation.outcomes.check.cluster.tasks import Task
from tests.simulation.outcomes.check.timeline import Span, touches_any
from tests.simulation.outcomes.record import Process


@dataclass(eq=False)
class Duty:
    task: Task
    kind: str
    """`start`, `retry` or `rerun`."""
    machines: list[str]
    """Any one of them can do it."""
    due: Span
    process: Process | None
    leg: Leg | None = None
    previous: Attempt | None = None
    is_optional: bool = False
    """True if its machine was possibly left out of a run with a count, or its retries were possibly used up."""
    free: float = 0
    """The first moment at which nothing was possibly in its way. `waits.py` sets this and the following."""
    limit: float = 0
    """By when the cluster has given it up at its deadline."""
    blocks: list[Span] = field(default_factory=list)
    """When it can have waited for a machine, a condition or the end of a pause."""

    @property
    def is_required(self) -> bool:
        return self.task.is_required and not self.is_optional

    @property
    def deadline(self) -> Span:
        return Span(self.due.start + self.task.job.deadline, self.due.end + self.task.job.deadline)

    @property
    def wait(self) -> Span:
        """The longest period for which it can have waited."""
        if self.process:
            return Span(min(self.due.start, self.process.at), self.process.at)
        has_deadline = self.kind == "start" and not self.task.job.has("max_parallel", "reboots")
        return Span(self.due.start, min(self.free, self.limit) if has_deadline else self.free)


def duties_of(task: Task, fleet: Fleet) -> list[Duty]:
    if task.job.is_monitor:
        return []
    starts = _counted(task, fleet) if task.count else _on_each(task, fleet)
    return [*starts, *(one for leg in task.legs for one in _repetitions(task, leg, fleet))]


def _on_each(task: Task, fleet: Fleet) -> Iterator[Duty]:
    candidates = task.candidates(fleet, Span(task.due.start, fleet.decided(task.due.end)))
    for leg in task.legs:
        yield Duty(task, "start", [leg.first.machine], task.due, leg.first, leg)
    for machine in candidates:
        if not task.leg_on(machine) and machine not in task.done:
            yield Duty(task, "start", [machine], task.due, None)
    if not task.legs and not any(task.machines is not None or task.job.matches(one, task.due) for one in candidates):
        yield Duty(task, "start", [], task.due, None)


def _counted(task: Task, fleet: Fleet) -> Iterator[Duty]:
    """A run starts on one machine as soon as one is ready, and on as many as are ready then, up to its count."""
    span = Span(task.due.start, max([task.due.end, *(leg.first.at for leg in task.legs)]))
    for leg in task.legs:
        others = [one for one in fleet.names if leg is task.legs[0] and task.job.matches(one, span)]
        yield Duty(task, "start", list(dict.fromkeys([leg.first.machine, *others])), task.due, leg.first, leg)
    if not task.legs:
        yield Duty(task, "start", task.candidates(fleet, span), task.due, None)
        return
    ready = [one for one in fleet.names if task.job.matches(one, span) and is_ready(task, fleet, one, span)]
    if len(task.legs) < min(task.count, len(ready)):
        yield Duty(task, "start", [one for one in ready if not task.leg_on(one)], task.due, None)
    elif len(task.legs) < task.count:
        for one in (one for one in task.candidates(fleet, span) if not task.leg_on(one)):
            yield Duty(task, "start", [one], task.due, None, is_optional=True)


def is_ready(task: Task, fleet: Fleet, machine: str, span: Span) -> bool:
    """Whether a machine was certainly able to take a task throughout a period."""
    unready = padded(fleet.outages(machine, "unready"), MINUTE) * task.job.has("only_if")
    return not touches_any(span, [*fleet.unreachable(machine), *fleet.paused(machine), *unready])


def _repetitions(task: Task, leg: Leg, fleet: Fleet) -> Iterator[Duty]:
    job = task.job
    for attempt, following in pairwise([*leg.attempts, None]):
        is_retry = leg.may_retry(attempt)
        if not (is_retry or leg.may_rerun(attempt)):
            continue
        delay = job.retry_delay(leg.failures(attempt) + (not is_retry))
        least_delay = job.retry_delay(leg.known_failures(attempt)) if is_retry and not attempt.loss else 0
        due = Span(attempt.end.start + least_delay, max(attempt.end.end, attempt.reported * is_retry) + delay)
        may_move = task.count and (not is_retry or job.has("retry_on", "container"))
        busy = {other.last.machine for other in task.legs if other is not leg}
        others = [
            one
            for one in fleet.names
            if may_move and one not in busy and job.matches(one, Span(task.due.start, due.end + DETECTION))
        ]
        machines = list(dict.fromkeys([following.machine if following else attempt.machine, *others]))
        kind, process = "retry" if is_retry else "rerun", following and following.process
        is_optional = is_retry and leg.failures(attempt) > job.options["retries"]
        yield Duty(task, kind, machines, due, process, leg, attempt, is_optional)
