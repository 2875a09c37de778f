"""The rules for notifications and the list of jobs, in both directions: each problem is shown, and nothing else."""

from __future__ import annotations

from tests.simulation.outcomes.check.cluster.overdue import HEARING, may_be_overdue
from tests.simulation.outcomes.check.cluster.problems import Problem
from tests.simulation.outcomes.check.cluster.reports import JobReport
from tests.simulation.outcomes.check.cluster.spans import DETECTION, padded
from tests.simulation.outcomes.check.reports import DELAY
from tests.simulation.outcomes.check.timeline import SLACK, Span, moment, touches_any
from tests.simulation.outcomes.record import Notification

AT_ONCE = 1.2
"""Processes that end within these seconds end at once."""


def check_alerts(report: JobReport) -> None:
    for problem in (one for one in report.problems if one.is_certain):
        _check_shown(report, problem)
    _check_one_message(report)
    _check_no_report(report)
    _check_causes(report)
    _check_recoveries(report)


def _event(alert: Notification) -> str:
    return "no report" if "no report" in alert.reason else alert.event


def _is_about(report: JobReport, alert: Notification, problem: Problem) -> bool:
    return _event(alert) in problem.events and problem.span.start - SLACK <= alert.at <= report.notified(
        problem.span.end
    )


def _check_shown(report: JobReport, problem: Problem) -> None:
    """A problem causes an alert, and its job needs attention until it is resolved."""
    span = Span(problem.span.start, report.notified(problem.span.end))
    is_notified = any(
        _is_about(report, one, problem)
        or (_event(one) == "no report" and "missed" in problem.events and span.touches(moment(one.at)))
        for one in report.alerts
    )
    has_no_machine = not problem.task.candidates(report.fleet, Span(problem.span.end, problem.span.end))
    if (
        not is_notified
        and has_no_machine
        and any("no agent" in one.reason and one.at < span.end for one in report.alerts)
    ):
        report.verdict.allow("no machine")
    elif not is_notified:
        report.violate("never", problem.task.time, problem.machine)
    for status in report.statuses:
        if status.at > span.end and not (status.needs_attention or report.may_be_resolved(problem, status.at)):
            report.violate("green", problem.task.time, status.text)


def _check_one_message(report: JobReport) -> None:
    """If a run fails on several machines at once, and nothing disturbs the cluster, one message names them all."""
    record = report.record
    for task in report.tasks:
        ends = [leg.last.process.ended for leg in task.legs if leg.last.result == "failed"]
        if len(ends) < 2 or max(ends) - min(ends) > AT_ONCE:
            continue
        span = Span(min(ends) - DELAY, report.notified(max(ends)))
        if touches_any(
            span, [*report.refused_logins, *(Span(one.at, one.until + DETECTION) for one in record.outages)]
        ):
            continue
        nearby = [notice for notice in record.notifications if span.touches(moment(notice.at))]
        is_alone = all((notice.run, notice.event) == (task.legs[0].last.process.run, "failure") for notice in nearby)
        if is_alone and len({notice.at for notice in nearby}) > 1:
            report.violate("false alert", task.time, "a second message about one failed run")


def _check_no_report(report: JobReport) -> None:
    """A standalone job causes an alert if its machine is offline from a scheduled time until the start deadline."""
    job, fleet = report.job, report.fleet
    for task in (one for one in report.tasks if one.is_local and not job.has("overdue_after")):
        [machine] = task.machines
        span = Span(task.due.start, report.notified(task.due.end + job.deadline + DETECTION))
        stops = [*job.disabled, *job.deleted, *job.possibly_paused, *job.excluded, *fleet.paused(machine)]
        stops += padded(fleet.leaderless, HEARING)
        is_silent = fleet.is_offline(machine, span) and job.matches(machine, span) and not touches_any(span, stops)
        if is_silent and not any(one.at <= span.end and one.event == "missed" for one in report.alerts):
            report.violate("never", task.time, f"no report from {machine}")


def _check_causes(report: JobReport) -> None:
    """Without a problem, a job causes no alert and needs no attention."""
    for alert in report.alerts:
        if alert.status == "overdue":
            has_cause = may_be_overdue(report, alert.at)
        else:
            has_cause = any(_is_about(report, alert, one) for one in report.problems)
        if not has_cause:
            report.violate("false alert", alert.at, f"{_event(alert)}: {alert.reason}")
    for status in (one for one in report.statuses if one.needs_attention):
        is_overdue = status.text.startswith("overdue") and may_be_overdue(report, status.at)
        if not is_overdue and all(report.is_resolved(one, status.at) for one in report.problems):
            report.violate("red", status.at, status.text)


def _check_recoveries(report: JobReport) -> None:
    """A recovery follows a success, and is not sent while the job has a problem on any machine."""
    successes = [
        Span(one.process.ended, report.notified(max(one.reported, report.waits.open(task).end) + DELAY))
        for task in report.tasks
        for one in task.attempts
        if one.result == "success"
    ]
    for notice in report.recoveries:
        sent = moment(notice.at)
        earlier = [
            one for one in report.problems if one.is_certain and report.notified(one.span.end) + DELAY < notice.at
        ]
        is_failing = any(not report.may_be_resolved(one, notice.at) for one in earlier)
        if not touches_any(sent, successes) or (is_failing and not touches_any(sent, report.fleet.leaderless)):
            report.violate("false alert", notice.at, "recovery")
