"""The rules for notifications and the list of jobs, in both directions: each problem is shown, and nothing else."""

from __future__ import annotations

from itertools import pairwise
from math import inf

from tests.simulation.outcomes.check.cluster.jobs import Job
from tests.simulation.outcomes.check.cluster.problems import Problem
from tests.simulation.outcomes.check.cluster.spans import DETECTION, MINUTE
from tests.simulation.outcomes.check.cluster.tasks import Task
from tests.simulation.outcomes.check.cluster.waits import Waits
from tests.simulation.outcomes.check.reports import DELAY
from tests.simulation.outcomes.check.timeline import SLACK, Span, moment, touches_any
from tests.simulation.outcomes.check.verdict import Verdict
from tests.simulation.outcomes.record import Notification, Record, Status

ADDED = -5

HEARING = 30
"""A new leader waits for so long before it calls a job overdue."""


class Alerts:
    """Judges one job."""

    def __init__(self, job: Job, problems: list[Problem], record: Record, waits: Waits, verdict: Verdict) -> None:
        self._job, self._record, self._waits, self._fleet, self._verdict = job, record, waits, waits.fleet, verdict
        self._problems = [one for one in problems if one.task.job is job]
        self._tasks = [one for one in waits.tasks if one.job is job]
        self._alerts = [
            one for one in record.notifications if one.job == job.name and one.event in ("failure", "missed")
        ]
        self._statuses = [one for one in record.statuses if one.job == job.name]

    def check(self) -> None:
        for problem in (one for one in self._problems if one.is_certain):
            self._check_reported(problem)
        for alert in self._alerts:
            if not (
                self._may_be_overdue(alert.at)
                if alert.status == "overdue"
                else any(self._reports(alert, one) for one in self._problems)
            ):
                self._violate("false alert", alert.at, f"{_event(alert)}: {alert.reason}")
        for status in (one for one in self._statuses if one.needs_attention):
            is_overdue = status.text.startswith("overdue") and self._may_be_overdue(status.at)
            if not is_overdue and all(self._is_resolved(one, status.at) for one in self._problems):
                self._violate("red", status.at, status.text)
        self._check_age()
        self._check_pause_after()

    def _violate(self, rule: str, time: float, detail: str = "") -> None:
        self._verdict.violate(rule, self._job.name, time, detail)

    def _latest(self, at: float) -> float:
        """Return by when the alert about an event has arrived."""
        return self._fleet.decided(at + DELAY) + SLACK

    def _reports(self, alert: Notification, problem: Problem) -> bool:
        return _event(alert) in problem.events and problem.span.start - SLACK <= alert.at <= self._latest(
            problem.span.end
        )

    def _check_reported(self, problem: Problem) -> None:
        alerts = [one for one in self._alerts if self._reports(one, problem)]
        if not alerts and not problem.task.candidates(self._fleet, problem.span) and self._is_reminder(problem):
            self._verdict.allow("no machine")
        elif not alerts and not self._is_covered_by_no_report(problem):
            self._violate("never", problem.task.time, problem.machine)
        since = self._latest(problem.span.end)
        for status in (one for one in self._statuses if one.at > since and not one.needs_attention):
            if not self._may_be_resolved(problem, status):
                self._violate("green", problem.task.time, status.text)

    def _is_reminder(self, problem: Problem) -> bool:
        return any("no agent" in one.reason and one.at < problem.span.end for one in self._alerts)

    def _is_covered_by_no_report(self, problem: Problem) -> bool:
        span = Span(problem.span.start, self._latest(problem.span.end))
        return "missed" in problem.events and any(
            _event(one) == "no report" and span.touches(moment(one.at)) for one in self._alerts
        )

    def _may_be_resolved(self, problem: Problem, status: Status) -> bool:
        """A job needs attention until its machine has run it again, or the user has dealt with it."""
        job, span = self._job, Span(problem.span.start, status.at)
        requests = [moment(one.at) for one in job.requests("acknowledge")]
        if touches_any(span, [*requests, *job.deleted]) or touches_any(moment(status.at), job.disabled):
            return True
        if problem.machine and not job.matches(problem.machine, span):
            return True
        is_per_machine = problem.machine and not job.count and not job.has("on_parent")
        later = [
            one.process
            for task in self._tasks
            for one in task.attempts
            if (task is not problem.task or one.loss) and one.reported >= span.start - SLACK
        ]
        later += [
            one for one in self._record.checks if one.job == job.name and job.has("otherwise") and one.at >= span.start
        ]
        return any(
            one.ended <= status.at + 1 and (not is_per_machine or one.machine == problem.machine) for one in later
        )

    def _is_resolved(self, problem: Problem, at: float) -> bool:
        """Whether a problem is certainly no reason for attention at a time."""
        job, span = self._job, problem.span
        if at < span.start - SLACK or (problem.events == ("no report",) and at > span.end + SLACK):
            return True
        if any(span.end + SLACK < one.at < at for one in job.requests("acknowledge", "delete")):
            return True
        return any(self._resolves(task, problem, at) for task in self._tasks)

    def _resolves(self, task: Task, problem: Problem, at: float) -> bool:
        """Whether a task has succeeded where there was a problem, after it and before a time."""
        is_per_machine = problem.machine and not self._job.count and not self._job.has("on_parent")
        legs = [one for one in task.legs if not is_per_machine or one.last.machine == problem.machine]
        is_whole = is_per_machine or all(one.process for one in self._waits.duties[task])
        if not legs or not is_whole or not all(one.has_succeeded and one.last.reported + SLACK < at for one in legs):
            return False
        if task is problem.task:
            return not self._job.has("reboots") and not any(leg.may_continue for leg in legs)
        is_elsewhere = task.machines is not None and task.kind == "manual" and not is_per_machine
        return (
            not is_elsewhere
            and task.due.start > problem.task.due.end
            and min(one.first.at for one in legs) > problem.span.end
        )

    # Overdue jobs

    def _successes(self) -> list[list[Span]]:
        """Return when the job has succeeded, for each machine on which it is judged."""
        job = self._job
        legs = [leg for task in self._tasks for leg in task.legs if leg.has_succeeded]
        if job.count or job.has("on_parent"):
            whole = [task for task in self._tasks if task.legs and all(leg.has_succeeded for leg in task.legs)]
            return [
                [Span(min(leg.last.process.ended for leg in task.legs), self._waits.open(task).end) for task in whole]
            ]
        machines = [one for one in self._fleet.names if job.may_match(one, Span(-inf, inf))]
        return [
            [Span(leg.last.process.ended, leg.last.reported) for leg in legs if leg.last.machine == one]
            for one in machines
        ] or [[]]

    def _may_be_overdue(self, at: float) -> bool:
        age = self._job.options.get("overdue_after")
        if age == "never":
            return False
        for successes in self._successes():
            last = max((one.start for one in successes if self._latest(one.end) < at), default=ADDED)
            times = sorted(one.due.start for one in self._tasks if one.kind != "manual" and one.due.end > last)
            times = sorted(set(times))
            if at >= (last + age if age else times[1] + self._job.deadline if times[1:] else inf) - SLACK:
                return True
        hanging = [
            one.process
            for task in self._tasks
            for one in task.attempts
            if one.process.at < at <= self._latest(one.reported)
        ]
        return not age and any(at - one.at > self._job.deadline for one in hanging)

    def _check_age(self) -> None:
        """With an age in `overdue_after`, an older last success causes an alert, unless failures have caused one."""
        job, age = self._job, self._job.options.get("overdue_after")
        if (
            not isinstance(age, int)
            or job.disabled
            or job.deleted
            or job.has("starts_at", "expires_at", "at", "on_parent")
        ):
            return
        if job.requests("acknowledge") or any(one.action == "tag" for one in self._record.requests):
            return
        for successes in (
            self._successes()
            if not job.count
            else [
                [
                    Span(one.process.ended, one.reported)
                    for task in self._tasks
                    for one in task.attempts
                    if one.result == "success"
                ]
            ]
        ):
            for last, following in pairwise([moment(ADDED), *sorted(successes), moment(self._record.ended)]):
                due = self._fleet.decided(last.end + age)
                is_new_leader = touches_any(Span(last.start, due + MINUTE), self._fleet.leaderless)
                latest = self._latest(due + DETECTION + (age + HEARING) * is_new_leader)
                if latest < following.start and not any(one.at <= latest for one in self._alerts):
                    self._violate("never", due, "it is overdue")

    # pause_after

    def _check_pause_after(self) -> None:
        """The job is paused by so many failed runs in a row, and by no fewer."""
        job = self._job
        limit = job.options.get("pause_after", inf)
        failed = [one for one in self._problems if "failure" in one.events]
        clean = [
            Span(min(leg.last.process.ended for leg in task.legs), self._waits.open(task).end)
            for task in self._tasks
            if task.legs
            and all(leg.has_succeeded for leg in task.legs)
            and not any(one.task is task for one in self._problems)
        ]
        for notice in job.pause_notices:
            since = max((one.start for one in clean if self._latest(one.end) + DETECTION < notice.at), default=-inf)
            if len({one.task for one in failed if one.span.start <= notice.at and one.span.end >= since}) < limit:
                self._violate("false alert", notice.at, "pause_after")
        certain = sorted(
            {one.task: one.span for one in failed if one.is_certain and one.events == ("failure",)}.values()
        )
        resets = [
            Span(one.process.ended, self._waits.open(task).end)
            for task in self._tasks
            for one in task.attempts
            if one.result == "success" and all(leg.has_succeeded or leg.may_continue for leg in task.legs)
        ]
        resets += [*(moment(one.at) for one in job.requests("resume", "pause", "delete", "enable")), *job.disabled]
        for streak in (certain[at : at + limit] for at in range(len(certain) - limit + 1)) if limit < inf else ():
            span = Span(streak[0].start, max(one.end for one in streak))
            if not touches_any(span, resets) and not any(one.at <= self._latest(span.end) for one in job.pause_notices):
                self._violate("unstopped", span.end, "by pause_after")


def _event(alert: Notification) -> str:
    return "no report" if "no report" in alert.reason else alert.event
