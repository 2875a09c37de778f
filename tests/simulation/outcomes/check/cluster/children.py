"""The runs that the user expects of a child job, and those that the results of its parents allow."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf

from tests.simulation.outcomes.check.cluster.fleet import Fleet
from tests.simulation.outcomes.check.cluster.jobs import Job
from tests.simulation.outcomes.check.cluster.legs import Leg, loss_of
from tests.simulation.outcomes.check.cluster.spans import DETECTION, surrounded
from tests.simulation.outcomes.check.cluster.tasks import Task, by_run, is_child, logical_time
from tests.simulation.outcomes.check.timeline import SLACK, Span, moment, touches_any
from tests.simulation.outcomes.check.verdict import Verdict
from tests.simulation.outcomes.clock import PERIOD, PERIODS
from tests.simulation.outcomes.record import Process, Record, first_name

STALE = 10
"""Of the standalone results that have waited for so long, only the newest starts child jobs."""


class Children:
    def __init__(self, job: Job, parents: list[Task], fleet: Fleet, record: Record, verdict: Verdict) -> None:
        """`parents` are the tasks of the job's parents."""
        self._job, self._parents, self._fleet, self._record, self._verdict = job, parents, fleet, record, verdict
        self._runs = by_run([one for one in record.processes if one.job == job.name and is_child(one)])
        self._wanted = {"success": {"success"}, "failure": {"failure"}, "always": {"success", "failure"}}[
            job.options.get("when", "success")
        ]

    def tasks(self) -> Iterator[Task]:
        if len(self._job.parents) > 1:
            yield from self._rounds()
            return
        for parent in self._parents:
            yield from self._after(parent, [run for run in self._runs if self._parent_of(run[0]) is parent])

    def _parent_of(self, process: Process) -> Task | None:
        """A run of the parent that has started no process is known only by its time."""
        run, time = process.variables["MESHCRON_PARENT_RUN"], logical_time(process)
        tasks = [one for one in self._parents if one.job.name == first_name(process.variables["MESHCRON_PARENT"])]
        unseen = [
            one
            for one in tasks
            if (one.job.is_monitor or not one.legs) and 0 <= time - one.time <= SLACK * one.job.is_monitor
        ]
        return next(
            iter([one for one in tasks if run in one.runs] or sorted(unseen, key=lambda one: one.is_required)), None
        )

    # One parent

    def _after(self, parent: Task, runs: list[list[Process]]) -> Iterator[Task]:
        """The child runs after the parent's last machine. It also runs before machines that return later."""
        expected = self._triggers(parent)
        for run in runs:
            if not self._may_trigger(parent, run[0].at):
                self._verdict.violate("condition", self._job.name, parent.time, "its parent has not triggered it")
        if len(runs) > 1 + self._late_results(parent):
            self._verdict.violate("twice", self._job.name, parent.time)
        elif len(runs) > 1:
            self._verdict.allow("children start again")
        spare, tasks = list(runs), []
        for due, legs in reversed(expected):
            run = next((one for one in reversed(spare) if one[0].at >= due.start), None)
            spare = [one for one in spare if one is not run]
            task = self._task(parent, due, [one.last.machine for one in legs])
            task.done = [
                one.machine
                for other in runs
                for one in other
                if other is not run
                and any(leg.last.machine == one.machine and leg.last.process.ended <= one.at for leg in legs)
            ] * self._job.has("on_parent")
            tasks.append(task.add(self._fleet, run or []))
        for run in spare or ([] if expected or not self._may_trigger(parent, inf) else [[]]):
            machines = list(dict.fromkeys([one.machine for one in parent.attempts] + self._absent(parent)))
            task = self._task(parent, self._possible_end(parent, run[0].at if run else inf), machines)
            task.is_required = False
            tasks.append(task.add(self._fleet, run))
        yield from tasks

    def _task(self, parent: Task, due: Span, machines: list[str]) -> Task:
        inherited = machines if self._job.has("on_parent") else None
        return Task(self._job, parent.time, "child", due, inherited, is_by_request=parent.is_by_request)

    def _triggers(self, parent: Task) -> list[tuple[Span, list[Leg]]]:
        """Return when a task has certainly triggered the child, each time with the legs that it has newly finished."""
        if not self._is_decided(parent):
            return []
        late = [leg for leg in parent.legs if self._catches_up(parent, leg.first.machine)]
        early = [leg for leg in parent.legs if leg not in late]
        waves = [parent.legs]
        if early and late and self._end(early).end + SLACK < min(leg.first.at for leg in late):
            waves = [early, parent.legs]
        found = [(self._end(legs), legs) for legs in waves if self._result(legs) in self._wanted]
        if len(found) > 1 or (late and self._result(parent.legs) == "failure"):
            # A failure that has triggered the child is not news when another machine catches up.
            return (
                [found[0], (found[1][0], late)]
                if len(found) > 1 and self._result(parent.legs) == "success"
                else found[:1] * (len(waves) > 1)
            )
        if self._late_results(parent) and self._result(parent.legs) == "failure":
            return []
        return found

    def _is_decided(self, parent: Task) -> bool:
        """Whether the record shows the result of a task, and that it counts for the children."""
        job, fleet = parent.job, self._fleet
        if not parent.legs or any(not one.result or one.result == "killed" for one in parent.attempts):
            return False
        span = Span(parent.due.start, self._end(parent.legs).end)
        stops = [*job.deleted, *(moment(one.at) for one in job.requests("kill"))]
        if touches_any(span, stops + ([*job.disabled, *job.possibly_paused] if job.is_monitor else [])):
            return False
        if any(leg.may_continue and not leg.has_succeeded for leg in parent.legs):
            return False
        if any(one.loss and one is not leg.last for leg in parent.legs for one in leg.attempts):
            return False  # two attempts have results
        if any(leg.last.loss and (not leg.has_succeeded or job.has("reboots")) for leg in parent.legs):
            return False
        if (
            any(leg.may_rerun(leg.last) for leg in parent.legs)
            and len(parent.candidates(fleet, span)) > 1
            and parent.count
        ):
            return False  # the rerun waits for another machine
        if parent.is_local and span.end - parent.legs[0].last.process.ended > STALE - SLACK:
            newer = [one for one in self._parents if one.job is job and one.time > parent.time and one.legs]
            if any(one.legs[0].first.at <= span.end + SLACK for one in newer):
                self._verdict.allow("stale standalone result")
                return False
        return all(self._is_left_out(parent, one) for one in self._absent(parent))

    def _absent(self, parent: Task) -> list[str]:
        """Return the machines that can have been part of a task, and have started nothing."""
        used = {one.machine for one in parent.attempts}
        if parent.count and len(parent.legs) >= parent.count:
            return []
        until = max([parent.due.end, *(leg.first.at for leg in parent.legs)])
        return [one for one in parent.candidates(self._fleet, Span(parent.due.start, until)) if one not in used]

    def _is_left_out(self, parent: Task, machine: str) -> bool:
        """Whether a machine was certainly paused or not needed, and so does not count for the result."""
        if parent.kind == "scheduled" and surrounded(parent.due, self._fleet.paused(machine)):
            return not touches_any(parent.due, self._fleet.unreachable(machine))
        checks = [one for one in self._record.checks if one.run in parent.runs and one.machine == machine]
        is_heard = checks and not touches_any(
            Span(parent.due.start, checks[-1].ended), self._fleet.unreachable(machine)
        )
        return (
            bool(is_heard)
            and parent.job.has("otherwise")
            and checks[-1].result == "failed"
            and checks[-1].ended <= self._end(parent.legs).start
        )

    def _catches_up(self, parent: Task, machine: str) -> bool:
        is_plain = parent.kind != "manual" and not (parent.job.has_conditions or parent.count or parent.job.has("lock"))
        return is_plain and self._fleet.is_offline(machine, parent.due)

    def _late_results(self, parent: Task) -> int:
        """Return how many results of a task can have arrived after the cluster had continued without them."""
        fleet = self._fleet
        late = sum(
            touches_any(Span(parent.due.start, leg.last.process.ended), fleet.unreachable(leg.first.machine))
            for leg in parent.legs
        )
        absent = sum(touches_any(Span(parent.due.start, inf), fleet.unreachable(one)) for one in self._absent(parent))
        lost = sum(one.loss is not None for one in parent.attempts)
        return (late + absent) * (len(parent.legs) + len(self._absent(parent)) > 1) + max(
            lost, self._may_be_lost_unseen(parent)
        )

    def _may_be_lost_unseen(self, parent: Task) -> bool:
        """Whether an attempt can have become lost before it started."""
        span = Span(parent.due.start - DETECTION, max([parent.due.end, *(one.process.at for one in parent.attempts)]))
        return any(loss_of(parent.job, self._fleet, one, span) for one in parent.candidates(self._fleet, span))

    def _may_trigger(self, parent: Task, at: float) -> bool:
        """Whether a task can have had a result that starts the child by this time."""
        fleet = self._fleet
        if at < parent.due.start - SLACK:
            return False
        started = [leg for leg in parent.legs if leg.first.at <= at]
        for leg in parent.legs:
            is_present = not touches_any(Span(parent.due.start, at), fleet.unreachable(leg.first.machine))
            is_unfinished = leg.last.process.ended > at and not any(one.loss for one in leg.attempts)
            if is_present and is_unfinished and not self._may_be_lost_unseen(parent) and leg.last.result != "killed":
                return False
        may_succeed = any(one.result == "success" and one.process.ended <= at for one in parent.attempts) and not any(
            leg.last.result in ("failed", "lost")
            and leg.last.reported < at - SLACK
            and not any(one.result == "success" for one in leg.attempts)
            for leg in started
        )
        may_fail = (
            not parent.legs
            or any(not leg.has_succeeded or any(one.loss for one in leg.attempts) for leg in parent.legs)
            or any(not self._is_left_out(parent, one) for one in self._absent(parent))
            or self._may_be_lost_unseen(parent)
        )
        if (
            not parent.legs
            and surrounded(parent.due, [*parent.job.disabled, *parent.job.deleted])
            and parent.kind != "manual"
        ):
            may_fail = parent.is_local
        return ("success" in self._wanted and may_succeed) or ("failure" in self._wanted and may_fail)

    def _possible_end(self, parent: Task, before: float) -> Span:
        """Return when a task can have triggered a run that has started at this time."""
        earliest = min([one.end.start for one in parent.attempts if not self._absent(parent)] or [parent.due.start])
        earliest = parent.due.start if self._may_be_lost_unseen(parent) else earliest
        if before < inf:
            return Span(min(earliest, before), before)
        is_open = self._absent(parent) or not parent.legs or any(leg.may_continue for leg in parent.legs)
        return Span(earliest, self._record.ended if is_open else self._end(parent.legs).end)

    @staticmethod
    def _end(legs: list[Leg]) -> Span:
        return Span(max(leg.last.process.ended for leg in legs), max(leg.last.reported for leg in legs))

    @staticmethod
    def _result(legs: list[Leg]) -> str:
        return "success" if all(leg.has_succeeded for leg in legs) else "failure"

    # Several parents

    def _rounds(self) -> Iterator[Task]:
        """A round is the scheduled runs of all parents in one minute."""
        spare = list(self._runs)
        for number in range(PERIODS):
            tasks = [one for one in self._parents if one.kind == "scheduled" and one.time // PERIOD == number]
            if not self._is_regular(number):
                break
            time = max(one.time for one in tasks)
            runs = [run for run in spare if (parent := self._parent_of(run[0])) and parent in tasks]
            spare = [run for run in spare if run not in runs]
            is_triggered = all(self._triggers(one) for one in tasks)
            if len(runs) > is_triggered:
                self._verdict.violate("twice" if is_triggered else "mixed", self._job.name, time)
            if is_triggered or runs:
                due = self._end([leg for one in tasks for leg in one.legs])
                yield Task(self._job, time, "child", due).add(self._fleet, runs[0] if runs else [])
        else:
            number = PERIODS
        for run in spare:
            self._verdict.allow("round completed manually")
            for name in self._job.parents:
                if not any(one.job.name == name and self._may_trigger(one, run[0].at) for one in self._parents):
                    self._verdict.violate("mixed", self._job.name, logical_time(run[0]), f"without {name}")
            due = Span(min(number * PERIOD, logical_time(run[0])), run[0].at)
            yield Task(self._job, logical_time(run[0]), "child", due, is_required=False).add(self._fleet, run)
        if number < PERIODS:
            yield Task(
                self._job, number * PERIOD, "child", Span(number * PERIOD, self._record.ended), is_required=False
            )

    def _is_regular(self, number: int) -> bool:
        """Whether each parent has one run in a round, with a known result, and before the next round begins."""
        tasks = [one for one in self._parents if one.kind == "scheduled" and one.time // PERIOD == number]
        if sorted(one.job.name for one in tasks) != sorted(self._job.parents):
            return False
        end = min(one.time for one in tasks) + PERIOD
        requests = [one.due for one in self._parents if one.kind == "manual"]
        stops = [span for job in (self._job, *(one.job for one in tasks)) for span in (*job.disabled, *job.deleted)]
        return not touches_any(Span(-inf, end), [*requests, *stops]) and all(
            self._is_decided(one) and not self._late_results(one) and self._end(one.legs).end < end - SLACK
            for one in tasks
        )
