"""The rules for a job that has not succeeded for too long."""

from __future__ import annotations

from itertools import pairwise
from math import inf

from tests.simulation.outcomes.check.cluster.reports import JobReport
from tests.simulation.outcomes.check.cluster.spans import DETECTION, MINUTE, padded
from tests.simulation.outcomes.check.timeline import SLACK, Span, end_of_wait, moment, touches_any

HEARING = 30
"""A new leader waits for so long before it calls a job overdue."""


def check_overdue(report: JobReport) -> None:
    job = report.job
    if job.disabled or job.deleted or job.requests("acknowledge"):  # each of them restarts the count
        return
    if isinstance(job.options.get("overdue_after"), int):
        _check_age(report, job.options["overdue_after"])
    elif not job.has("overdue_after", "parents", "executor"):
        _check_hanging(report)


def may_be_overdue(report: JobReport, at: float) -> bool:
    """Whether the job's age or two scheduled times and the shortest grace period can have passed by a time."""
    job, age = report.job, report.job.options.get("overdue_after")
    if age == "never":
        return False
    rounds = [one for one in report.waits.tasks if len(job.parents) > 1 and one.job.name in job.parents]
    tasks = [*report.tasks, *rounds]  # a round counts even if a disabled parent keeps it from completing
    # A reboot that ends after its timeout has failed, although its command has succeeded.
    late = {attempt.process.ended for attempt in report.attempts if job.has("reboots") and attempt.loss}
    for successes in _successes(report):
        known = (one.start for one in successes if report.notified(one.end) < at and one.start not in late)
        last = max(known, default=_added(report))
        due = {(one.due.start, one.time) for one in tasks if one.kind != "manual" and one.due.end > last}
        times = sorted(start for start, _ in due)
        limit = last + age if age else [*times, inf, inf][1] + job.deadline
        if at >= limit - SLACK:
            return True
    return not age and any(
        one.process.at + job.deadline < at <= report.notified(one.reported) for one in report.attempts
    )


def _added(report: JobReport) -> float:
    return report.job.requests("add")[0].at


def _successes(report: JobReport) -> list[list[Span]]:
    """Return when the job has succeeded, for each machine on which it is judged."""
    if not report.is_per_machine:
        return [list(filter(None, map(report.success_of, report.tasks)))]
    machines = [one for one in report.fleet.names if report.job.may_match(one, Span(-inf, inf))]
    return [_successes_on(report, [one]) for one in machines] or [[]]


def _successes_on(report: JobReport, machines: list[str]) -> list[Span]:
    attempts = (one for one in report.attempts if one.result == "success" and one.machine in machines)
    return sorted(Span(one.process.ended, one.reported) for one in attempts)


def _check_age(report: JobReport, age: int) -> None:
    """An older last success causes an alert, unless failures have caused one."""
    job, fleet = report.job, report.fleet
    if job.has("starts_at", "expires_at", "at", "on_parent") or any(
        one.action == "tag" for one in report.record.requests
    ):
        return
    for successes in _successes(report) if report.is_per_machine else [_successes_on(report, fleet.names)]:
        for last, following in pairwise([moment(_added(report)), *successes, moment(report.record.ended)]):
            due = fleet.decided(last.end + age)
            has_new_leader = touches_any(Span(last.start, due + MINUTE), fleet.leaderless)
            noticed = due + DETECTION + (age + HEARING) * has_new_leader
            latest = report.notified(end_of_wait(noticed, padded(fleet.leaderless, HEARING)))
            if latest < following.start and not any(one.at <= latest for one in report.alerts):
                report.violate("never", due, "it is overdue")


def _check_hanging(report: JobReport) -> None:
    """A run that still runs after two more scheduled times and the grace period causes an alert."""
    job, fleet = report.job, report.fleet
    for attempt in report.attempts:
        process, machine = attempt.process, attempt.machine
        times = sorted({one.due.end for one in report.tasks if one.kind == "scheduled" and one.time > process.at + 1})
        others = [one for one in report.attempts if one.result == "success" and one is not attempt]
        longest = max((one.reported - one.process.at for one in others), default=0)
        grace = max(job.deadline, job.options.get("timeout", 0), 3 * longest)
        span = Span(process.at, report.notified([*times, inf, inf][1] + grace + DETECTION))
        stops = [*job.possibly_paused, *job.excluded, *fleet.paused(machine), *fleet.unreachable(machine)]
        is_hanging = span.end < process.ended and job.matches(machine, span) and not touches_any(span, stops)
        if is_hanging and not any(one.at <= span.end for one in report.alerts):
            report.violate("never", process.at, "it hangs")
