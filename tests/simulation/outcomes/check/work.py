"""Lists the work that the user expects: one run for each scheduled time, each request and each success of a parent."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from tests.simulation.outcomes.check.joins import Joins
from tests.simulation.outcomes.check.removed_parents import removal_of
from tests.simulation.outcomes.check.runs import Run, runs_of
from tests.simulation.outcomes.check.stand_ins import Assumption
from tests.simulation.outcomes.check.timeline import Span, Timeline, end_of_wait, moment, touches_any
from tests.simulation.outcomes.clock import PERIOD, PERIODS
from tests.simulation.outcomes.record import Record
from tests.simulation.outcomes.story import parents_of


@dataclass(eq=False)
class Task:
    """One run that the user expects."""

    job: str
    time: int
    """Its logical time."""
    kind: str
    """`recurring`, `one-shot`, `request`, `child`, or `round` for the child of several parents."""
    origin: str
    """As for a `Run`."""
    due: Span
    """The earliest and the latest moment at which it becomes due."""
    runs: list[Run]
    """The runs that have started for it."""

    @property
    def is_live(self) -> bool:
        """Whether it is for the present, unlike a repeat, a custom run and their descendants."""
        return self.origin in ("schedule", "run")


class Work:
    """The expected and the actual runs of a record."""

    def __init__(self, record: Record, assumption: Assumption) -> None:
        self.record, self._assumption = record, assumption
        self.timeline = Timeline(record)
        self.runs = runs_of(record, self.timeline)
        self.tasks = sorted((one for job in self.timeline.jobs for one in self._tasks(job)), key=lambda one: one.due)

    def runs_of(self, job: str) -> list[Run]:
        return [one for one in self.runs if one.job == job]

    def real_runs_of(self, job: str) -> list[Run]:
        """Return the runs that can do the work of a job, resolve its problems, or delete it."""
        return [run for run in self.runs_of(job) if not run.is_custom]

    def tasks_of(self, job: str) -> list[Task]:
        return [one for one in self.tasks if one.job == job]

    def parents(self, job: str) -> list[str]:
        return parents_of(self.timeline.options(job))

    def joins(self, job: str) -> Joins:
        return Joins(job, self.timeline, [run for run in self.runs if not run.is_custom], self._assumption)

    def limits_overlap(self, job: str) -> bool:
        return self.timeline.options(job).get("concurrency", "allow") != "allow"

    def expects_retry(self, run: Run) -> bool:
        return run.result == "failed" and len(run.processes) <= self.timeline.options(run.job).get("retries", 0)

    def active(self, run: Run) -> Span:
        """Return the period from the start of a run to its end, or to the time of a retry that has not started."""
        delay = self.timeline.options(run.job).get("retry_delay", 0) if self.expects_retry(run) else 0
        return Span(run.began, self.timeline.noticed(run.ended) + delay)

    def open(self, task: Task) -> Span:
        """Return the longest period in which a task may have been waiting or running."""
        if not task.runs:
            return Span(task.due.start, end_of_wait(task.due.end, self._obstacles(task)))
        end = self.active(task.runs[-1]).end
        return Span(
            task.due.start, end_of_wait(end, self._obstacles(task)) if self.expects_retry(task.runs[-1]) else end
        )

    def lock_holders(self, job: str) -> list[Span]:
        """Return the periods in which other jobs held the lock of a job."""
        options = self.timeline.options
        sharing = {one for one in self.timeline.jobs if options(one).get("lock", "") == options(job).get("lock")}
        return [self.active(one) for one in self.runs if one.job in sharing - {job}]

    def _obstacles(self, task: Task) -> list[Span]:
        """Return what a task may have to wait for. After an outage, late runs start in the order of their times."""
        job, timeline = task.job, self.timeline
        is_exclusive = self.limits_overlap(job) or "lock" in timeline.options(job)
        own = [self.active(one) for one in self.runs_of(job) if is_exclusive and one not in task.runs]
        outages = [one for one in timeline.outages if one.touches(task.due)]
        earlier = [
            self.active(one) for one in self.runs if one.time <= task.due.end and touches_any(self.active(one), outages)
        ]
        return [*timeline.outages, *timeline.paused(job), *self.lock_holders(job), *own, *earlier]

    def _tasks(self, job: str) -> Iterator[Task]:
        options, parents = self.timeline.options(job), self.parents(job)
        yield from self._requested(job)
        if "second" in options:
            yield from self._recurring(job)
        if "at" in options:
            yield from self._one_shot(job)
        if parents:
            yield from self._rounds(job) if parents[1:] else self._after(job, parents[0])
        for result, due in removal_of(self.timeline, job).triggers(self.runs):
            runs = [run for run in self.runs_of(job) if run.parent is result]
            yield Task(job, result.time, "child", result.origin, Span(due, self.timeline.noticed(due)), runs)

    def _requested(self, job: str) -> Iterator[Task]:
        for request in self.timeline.requests:
            if request.job == job and request.run:
                runs = [one for one in self.runs if one.request is request]
                time = int(request.at // 1) if request.time is None else request.time
                yield Task(job, time, "request", request.action, moment(request.at), runs)

    def _scheduled(self, job: str, time: int) -> list[Run]:
        return [one for one in self.runs_of(job) if one.time == time and not one.request and not one.parent]

    def _recurring(self, job: str) -> Iterator[Task]:
        jitters = self.timeline.values(job, "jitter")
        for time in range(self.timeline.options(job)["second"], PERIODS * PERIOD, PERIOD):
            delay = max((most for span, most in jitters if most and span.touches(Span(time, time + most))), default=0)
            yield Task(job, time, "recurring", "schedule", Span(time, time + delay), self._scheduled(job, time))

    def _one_shot(self, job: str) -> Iterator[Task]:
        for time, span in {time: span for span, time in self.timeline.values(job, "at")}.items():
            due = Span(max(time, span.start), max(time, span.start, self._created_again(job, span)))
            yield Task(job, time, "one-shot", "schedule", due, self._scheduled(job, time))

    def _created_again(self, job: str, period: Span) -> float:
        """Return when an ephemeral job was last stored again in a period, after a manual run had deleted it."""
        stores = [one.at for one in self.timeline.edits(job) if one.at < period.end]
        successes = [one.ended for one in self.real_runs_of(job) if one.request and one.has_succeeded]
        deletions = successes if self.timeline.options(job).get("ephemeral") else []
        return max(
            (min((at for at in stores if at > ended), default=period.start) for ended in deletions),
            default=period.start,
        )

    def _after(self, job: str, parent: str) -> Iterator[Task]:
        for run in self.runs_of(parent):
            if run.has_succeeded:
                runs = [one for one in self.runs_of(job) if one.parent is run]
                yield Task(job, run.time, "child", run.origin, self._after_end([run]), runs)

    def _rounds(self, job: str) -> Iterator[Task]:
        """A run that has mixed rounds is reported as such, and belongs to the round of its time."""
        joins, own = self.joins(job), self.runs_of(job)
        mixed = [one for one in own if one.parent and not joins.combinations(one)]
        for results in joins.completed():
            time = max(one.time for one in results)
            runs = [one for one in own if (one.time == time if one in mixed else one.parent in results)]
            yield Task(job, time, "round", results[-1].origin, self._after_end(results), runs)

    def _after_end(self, runs) -> Span:
        ended = max(one.ended for one in runs)
        return Span(ended, self.timeline.noticed(ended))
