"""What the user was shown of one job, beside its tasks and problems. The rules for alerts and statuses share this."""

from __future__ import annotations

from tests.simulation.outcomes.check.cluster.jobs import Job
from tests.simulation.outcomes.check.cluster.problems import Problem
from tests.simulation.outcomes.check.cluster.tasks import Task
from tests.simulation.outcomes.check.cluster.waits import Waits
from tests.simulation.outcomes.check.reports import DELAY
from tests.simulation.outcomes.check.timeline import SLACK, Span, moment, touches_any
from tests.simulation.outcomes.check.verdict import Verdict
from tests.simulation.outcomes.record import Record


class JobReport:
    def __init__(self, job: Job, problems: list[Problem], record: Record, waits: Waits, verdict: Verdict) -> None:
        self.job, self.record, self.waits, self.fleet, self.verdict = job, record, waits, waits.fleet, verdict
        self.problems = [one for one in problems if one.task.job is job]
        self.tasks = [one for one in waits.tasks if one.job is job]
        self.attempts = [one for task in self.tasks for one in task.attempts]
        notifications = [one for one in record.notifications if one.job == job.name]
        self.alerts = [one for one in notifications if one.event in ("failure", "missed")]
        self.recoveries = [one for one in notifications if one.event == "recovery"]
        self.statuses = [one for one in record.statuses if one.job == job.name]
        self.is_per_machine = not job.count and not job.has("on_parent")
        """Whether the job is judged on each machine."""
        corrections = [one.at for one in record.requests if one.action == "correct_password" and not one.error]
        self.refused_logins = [
            Span(request.at, min((at for at in corrections if at >= request.at), default=record.ended))
            for request in record.requests
            if request.action == "expire_password"
        ]

    def violate(self, rule: str, time: float, detail: str = "") -> None:
        self.verdict.violate(rule, self.job.name, time, detail)

    def notified(self, at: float) -> float:
        """Return by when the alert about an event has arrived. It waits for the correction of an expired password."""
        latest = self.fleet.decided(at + DELAY) + SLACK
        for refusal in self.refused_logins:
            if refusal.touches(Span(at, latest)):
                latest = self.fleet.decided(max(at, refusal.end) + DELAY) + SLACK
        return latest

    def success_of(self, task: Task) -> Span | None:
        """Return when a task has succeeded on all machines that have started it."""
        if not task.legs or not all(leg.has_succeeded for leg in task.legs):
            return None
        return Span(min(leg.last.process.ended for leg in task.legs), self.waits.open(task).end)

    def may_be_resolved(self, problem: Problem, at: float) -> bool:
        """A job needs attention until its machine has run it for no earlier time, or the user has dealt with it."""
        job, span = self.job, Span(problem.span.start, at)
        requests = [moment(one.at) for one in job.requests("acknowledge")]
        if touches_any(span, [*requests, *job.deleted]) or touches_any(moment(at), job.disabled):
            return True
        if problem.machine and not job.matches(problem.machine, span):
            return True
        if any(one.returned <= at for one in problem.task.attempts):  # it was lost, and is running again
            return True
        tasks = (one for one in self.tasks if one.due.end + SLACK >= problem.task.due.start)
        others = [one for task in tasks for one in task.attempts if one.loss or task is not problem.task]
        later = [one.process for one in others if one.reported >= span.start - SLACK]
        later += [one for one in job.checks if job.has("otherwise") and one.at >= span.start]
        machine = problem.machine * self.is_per_machine
        if not problem.task.legs and any(not one.machine and span.touches(moment(one.at)) for one in self.alerts):
            machine = ""  # it was missed before it got its machines
        return any(one.ended <= at + 1 and machine in ("", one.machine) for one in later)

    def is_resolved(self, problem: Problem, at: float) -> bool:
        """Whether a problem is certainly no reason for attention at a time."""
        span = problem.span
        if at < span.start - SLACK or (problem.events == ("no report",) and at > span.end + SLACK):
            return True
        if any(span.end + SLACK < one.at < at for one in self.job.requests("acknowledge", "delete")):
            return True
        return any(self._resolves(task, problem, at) for task in self.tasks)

    def _resolves(self, task: Task, problem: Problem, at: float) -> bool:
        """Whether a task has succeeded where there was a problem, after it and before a time."""
        machine = problem.machine * self.is_per_machine
        legs = [one for one in task.legs if machine in ("", one.last.machine)]
        is_whole = machine or all(one.process for one in self.waits.duties[task])
        if not legs or not is_whole or not all(one.has_succeeded and one.last.reported + SLACK < at for one in legs):
            return False
        if task is problem.task:
            return len(legs) >= task.count and not (self.job.has("reboots") or any(leg.may_continue for leg in legs))
        is_elsewhere = task.machines is not None and task.kind == "manual" and not machine
        is_later = task.due.start > problem.task.due.end and min(one.first.at for one in legs) > problem.span.end
        return is_later and not is_elsewhere
