"""The rules for the work that is due: it starts as soon as it can. Lists what went wrong, for `alerts.py`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from tests.simulation.outcomes.check.cluster.duties import Duty
from tests.simulation.outcomes.check.cluster.excuses import (
    OPTIONAL,
    REPORTED,
    SILENT,
    excuses_of,
    kills_of,
    replacements,
)
from tests.simulation.outcomes.check.cluster.legs import Leg
from tests.simulation.outcomes.check.cluster.spans import surrounded
from tests.simulation.outcomes.check.cluster.tasks import Task
from tests.simulation.outcomes.check.cluster.waits import Waits
from tests.simulation.outcomes.check.timeline import SLACK, Span, moment, touches_any
from tests.simulation.outcomes.check.verdict import Verdict
from tests.simulation.outcomes.record import Record


@dataclass(frozen=True)
class Problem:
    """Something that the user may be notified of."""

    task: Task
    machine: str
    """Empty if it concerns the run as a whole."""
    events: tuple[str, ...]
    """The alerts that can report it."""
    span: Span
    """When the cluster has found it."""
    is_certain: bool
    """Whether the user must be notified."""


ANY = ("failure", "missed")


class Problems:
    def __init__(self, record: Record, waits: Waits, verdict: Verdict) -> None:
        self._record, self._waits, self._fleet, self._verdict = record, waits, waits.fleet, verdict

    def find(self) -> Iterator[Problem]:
        for task in self._waits.tasks:
            if task.job.is_monitor:
                yield from self._of_monitor(task)
                continue
            for duty in self._waits.duties[task]:
                yield from self._of_started(duty) if duty.process else self._of_undone(duty)
            for leg in task.legs:
                yield from self._of_leg(task, leg)
            yield from self._of_silence(task)

    def _until_end(self, task: Task, since: float) -> Span:
        reporter = task.machines[0] if task.is_local else ""
        return Span(since, self._fleet.reported(reporter, max(since, self._waits.open(task).end)))

    def _of_started(self, duty: Duty) -> Iterator[Problem]:
        task = duty.task
        if duty.process.at > duty.free + SLACK and task.is_required:
            self._verdict.violate("late", task.job.name, task.time, f"its {duty.kind} on {duty.process.machine}")
        if self._waits.may_be_lost_unseen(duty):
            yield Problem(task, _machine(duty), ANY, self._until_end(task, duty.due.start), is_certain=False)

    def _of_undone(self, duty: Duty) -> Iterator[Problem]:
        task, waits = duty.task, self._waits
        silent, optional, reported = (excuses_of(waits, duty, one) for one in (SILENT, OPTIONAL, REPORTED))
        is_unfinished = duty.wait.end + 2 * SLACK > self._record.ended
        if names := silent or optional or reported:
            self._verdict.allow(names[0])
        elif duty.is_required and not is_unfinished:
            self._verdict.violate(
                "dropped", task.job.name, task.time, f"its {duty.kind} on {' or '.join(duty.machines)}"
            )
        if (duty.kind == "start" and task.is_stopped(self._fleet)) or not (
            optional or reported or duty.previous or "tags changed" in silent
        ):
            return
        is_certain = duty.is_required and not (silent or optional or is_unfinished)
        if duty.previous and duty.previous.result == "success":
            is_certain = False
        if is_certain and not duty.previous and isinstance(task.job.options.get("overdue_after"), int):
            self._verdict.allow("missed run with an age")
            is_certain = False
        since = duty.previous.end.start if duty.previous else duty.due.start
        yield Problem(task, _machine(duty), ANY, self._until_end(task, since), is_certain)

    def _of_leg(self, task: Task, leg: Leg) -> Iterator[Problem]:
        last, waits = leg.last, self._waits
        for one in leg.attempts:
            if one.loss:
                yield Problem(
                    task,
                    one.machine * (not task.count),
                    ANY,
                    Span(one.loss.start, max(one.reported, self._until_end(task, one.loss.start).end)),
                    is_certain=False,
                )
        has_failed = last.result in ("failed", "lost") or last.is_given_up
        if has_failed and not leg.may_continue:
            span = self._until_end(task, last.end.start)
            withdrawn = [*task.job.deleted, *map(moment, kills_of(waits, task)), *replacements(waits, task)]
            is_certain = (
                not touches_any(Span(task.due.start, span.end), withdrawn) and span.end + 2 * SLACK < self._record.ended
            )
            is_certain = is_certain and not any(one.result == "success" for one in leg.attempts[:-1])
            is_unseen = last.may_be_lost and touches_any(moment(last.process.at), self._fleet.unreachable(last.machine))
            events = ANY if is_unseen else ("failure",)  # nobody knows whether such a lost run has started
            yield Problem(task, last.machine * (not task.count), events, span, is_certain)
        elif (last.result == "killed" or kills_of(waits, task)) and (
            len(leg.attempts) > 1
            or last.reported > last.process.ended
            or touches_any(Span(last.process.at, last.process.ended), self._fleet.silences(last.machine))
        ):
            yield Problem(
                task,
                last.machine * (not task.count),
                ("failure",),
                self._until_end(task, leg.first.at),
                is_certain=False,
            )

    def _of_silence(self, task: Task) -> Iterator[Problem]:
        """The machine of a standalone job has not reported a run by its start deadline."""
        if not task.is_local:
            return
        [machine], job = task.machines, task.job
        deadline = Span(task.due.start + job.deadline, task.due.end + job.deadline)
        reported = self._fleet.reported(machine, task.due.end)
        if reported >= deadline.start - SLACK:
            yield Problem(task, machine, ("no report",), Span(deadline.start, reported), is_certain=False)

    def _of_monitor(self, task: Task) -> Iterator[Problem]:
        job, fleet = task.job, self._fleet
        stops = [*job.disabled, *job.possibly_paused]
        if task.legs and not task.legs[0].has_succeeded:
            at = moment(task.legs[0].first.at)
            yield Problem(task, "", ("failure",), at, is_certain=not touches_any(at, stops))
        if not task.legs and not surrounded(task.due, [*job.disabled, *job.paused, *job.excluded]):
            end = task.time + job.options["grace"]
            span = Span(end, fleet.decided(end + job.options["grace"] * (fleet.decided(end) > end)))
            is_expected = not touches_any(Span(task.time, span.end), stops) and not touches_any(task.due, job.excluded)
            pings = [moment(one.at) for one in self._record.processes if one.job == job.name]
            is_expected &= not touches_any(Span(task.time, span.end), pings)  # "ping after an outage"
            yield Problem(task, "", ("missed",), span, is_certain=is_expected)


def _machine(duty: Duty) -> str:
    return "" if duty.task.count or not duty.machines else duty.machines[0]
