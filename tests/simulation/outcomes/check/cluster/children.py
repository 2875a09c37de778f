"""The runs that the user expects of a child job, and those that the results of its parents allow."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf

from tests.simulation.outcomes.check.cluster.fleet import Fleet
from tests.simulation.outcomes.check.cluster.jobs import Job
from tests.simulation.outcomes.check.cluster.results import Result, Trigger, end_of
from tests.simulation.outcomes.check.cluster.tasks import Task, by_run, is_child, logical_time
from tests.simulation.outcomes.check.timeline import SLACK, Span, touches_any
from tests.simulation.outcomes.check.verdict import Verdict
from tests.simulation.outcomes.clock import PERIOD, PERIODS
from tests.simulation.outcomes.record import Process, Record, first_name

Run = list[Process]

WANTED = {"success": {"success"}, "failure": {"failure"}, "always": {"success", "failure"}}
"""The results that start a child, by its `when`."""


class Children:
    def __init__(self, job: Job, parents: list[Task], fleet: Fleet, record: Record, verdict: Verdict) -> None:
        """`parents` are the tasks of the job's parents."""
        self._job, self._fleet, self._ended, self._verdict = job, fleet, record.ended, verdict
        self._results = [Result(task, [one for one in parents if one.job is task.job], fleet) for task in parents]
        self._runs = by_run([one for one in record.processes if one.job == job.name and is_child(one)])
        self._wanted = WANTED[job.options.get("when", "success")]

    def tasks(self) -> Iterator[Task]:
        if len(self._job.parents) > 1:
            yield from self._rounds()
            return
        for result in self._results:
            runs = [run for run in self._runs if self._cause_of(run) is result]
            self._check_triggered(result, runs)
            yield from self._after(result, runs)

    def _cause_of(self, run: Run) -> Result | None:
        """A ping, and a run of the parent that has started no process, are known only by their time."""
        variables, time = run[0].variables, logical_time(run[0])
        own = [one for one in self._results if one.task.job.name == first_name(variables["MESHCRON_PARENT"])]
        found = [one for one in own if variables["MESHCRON_PARENT_RUN"] in one.task.runs]
        found += [one for one in own if one.task.job.is_monitor and 0 <= time - one.task.time <= SLACK]
        found += [one for one in own if not one.task.legs and time == one.task.time and one.possible(run[0].at)]
        found += [one for one in own if not one.task.legs and one.task.is_by_request and time == one.task.time + 1]
        return found[0] if found else None

    def _triggers(self, result: Result) -> list[Trigger]:
        triggers = [one for one in result.triggers() if one.result in self._wanted]
        if "failure" in self._wanted and result.may_be_lost:  # the loss can have triggered it, before the late result
            triggers = [one._replace(due=Span(result.earliest_end(), one.due.end)) for one in triggers[-1:]]
        if self._job.has("on_parent") and (result.late_results() or result.absent):
            return [one for one in triggers if one.result == "success"]  # the machines of a failure are unknown
        return triggers

    # One parent

    def _check_triggered(self, result: Result, runs: list[Run]) -> None:
        name, time = self._job.name, result.task.time
        if not all(result.possible(run[0].at) & self._wanted for run in runs):
            self._verdict.violate("condition", name, time, "its parent has not triggered it")
        if len(runs) > 1 + result.late_results():
            self._verdict.violate("twice", name, time)
        elif len(runs) > 1:
            self._verdict.allow("children start again")

    def _after(self, result: Result, runs: list[Run]) -> Iterator[Task]:
        """Each trigger demands a run. The other runs are tasks too, because they can be in the way."""
        triggers, spare = self._triggers(result), list(runs)
        for trigger in reversed(triggers):
            fitting = [one for one in spare if one[0].at >= trigger.due.start]
            run = fitting[-1 if trigger.result == "success" else 0] if fitting else []
            spare = [one for one in spare if one is not run]
            task = self._task(result, trigger.due, [leg.last.machine for leg in trigger.legs])
            if self._job.has("on_parent"):
                ends = {leg.last.machine: leg.last.process.ended for leg in trigger.legs}
                task.done = [one.machine for other in spare for one in other if one.at >= ends.get(one.machine, inf)]
            yield task.add(self._fleet, run)
        may_be_unseen = (result.late_results() or not (triggers or spare)) and result.possible(inf) & self._wanted
        for run in [*spare, []] if may_be_unseen else spare:
            known = max((one.due.end for one in triggers), default=result.latest_end())
            latest = run[0].at if run else min(known, self._ended)
            machines = list(dict.fromkeys([one.machine for one in result.task.attempts] + result.absent))
            task = self._task(result, Span(min(result.earliest_end(), latest), latest), machines)
            task.is_required = False
            yield task.add(self._fleet, run)

    def _task(self, result: Result, due: Span, machines: list[str]) -> Task:
        inherited = machines if self._job.has("on_parent") else None
        parent, job = result.task, result.task.job
        task = Task(self._job, parent.time, "child", due, inherited, is_by_request=parent.is_by_request)
        stops = [*job.excluded, *job.disabled, *job.possibly_paused]
        task.is_after_stray_ping = parent.is_after_stray_ping or (job.is_monitor and touches_any(parent.due, stops))
        return task

    # Several parents

    def _rounds(self) -> Iterator[Task]:
        """A round is the scheduled runs of all parents in one minute. An irregular one can shift all later pairs."""
        spare = list(self._runs)
        for number in range(PERIODS):
            results = [
                one for one in self._results if one.task.kind == "scheduled" and one.task.time // PERIOD == number
            ]
            if not self._is_regular(results):
                yield from self._irregular(number * PERIOD, spare)
                return
            time = max(one.task.time for one in results)
            runs = [run for run in spare if self._cause_of(run) in results]
            spare = [run for run in spare if run not in runs]
            is_triggered = all(map(self._triggers, results))
            if len(runs) > is_triggered:
                self._verdict.violate("twice" if is_triggered else "mixed", self._job.name, time)
            if is_triggered or runs:
                due = end_of([leg for one in results for leg in one.task.legs])
                yield Task(self._job, time, "child", due).add(self._fleet, runs[0] if runs else [])
        yield from self._irregular(PERIODS * PERIOD, spare) if spare else ()

    def _irregular(self, since: int, runs: list[Run]) -> Iterator[Task]:
        """Each run still needs a result of each parent, and a trigger of its own."""
        name = self._job.name
        for number, run in enumerate(runs):
            self._verdict.allow("late result")
            time, at = logical_time(run[0]), run[0].at
            for parent in self._job.parents:
                results = [one for one in self._results if one.task.job.name == parent and self._was_wanted(one, at)]
                if sum(1 + one.late_results() for one in results) <= number:
                    self._verdict.violate("mixed", name, time, f"without {parent}")
            yield Task(self._job, time, "child", Span(min(since, time), at), is_required=False).add(self._fleet, run)
        yield Task(self._job, since, "child", Span(since, self._ended), is_required=False)

    def _was_wanted(self, result: Result, until: float) -> bool:
        """Whether a result can have triggered the child by a time. A late result can have changed it since."""
        ends = [one.process.ended for one in result.task.attempts if one.process.ended < until]
        return any(result.possible(at) & self._wanted for at in (*ends, until))

    def _is_regular(self, results: list[Result]) -> bool:
        """Whether each parent has one run in a round, with a known result, and before the next round begins."""
        if sorted(one.task.job.name for one in results) != sorted(self._job.parents):
            return False
        end = min(one.task.time for one in results) + PERIOD
        requests = [one.task.due for one in self._results if one.task.kind == "manual"]
        jobs = (self._job, *(one.task.job for one in results))
        stops = [span for job in jobs for span in (*job.disabled, *job.deleted)]
        return not touches_any(Span(-inf, end), [*requests, *stops]) and all(
            one.triggers() and not one.late_results() and end_of(one.task.legs).end < end - SLACK for one in results
        )
