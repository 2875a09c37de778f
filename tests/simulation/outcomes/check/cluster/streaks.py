"""The rules for `pause_after`: a job is paused by so many failed runs in a row, and by no fewer."""

from __future__ import annotations

from math import inf

from tests.simulation.outcomes.check.cluster.reports import JobReport
from tests.simulation.outcomes.check.cluster.spans import DETECTION
from tests.simulation.outcomes.check.cluster.tasks import Task
from tests.simulation.outcomes.check.timeline import SLACK, Span, moment, touches_any


def check_streaks(report: JobReport) -> None:
    _check_not_too_early(report)
    if report.job.has("pause_after"):
        _check_paused(report, report.job.options["pause_after"])


def _check_not_too_early(report: JobReport) -> None:
    troubled = {one.task for one in report.problems}
    untroubled = (task for task in report.tasks if task not in troubled and not _fails_elsewhere(report, task))
    successes = [span for task in untroubled if (span := report.success_of(task))]
    for notice in report.job.pause_notices:
        reset = max((one.start for one in successes if report.notified(one.end) + DETECTION < notice.at), default=-inf)
        problems = (one for one in report.problems if one.span.start <= notice.at and one.span.end >= reset)
        if len({one.task for one in problems if "failure" in one.events}) < report.job.options.get("pause_after", inf):
            report.violate("false alert", notice.at, "pause_after")


def _fails_elsewhere(report: JobReport, task: Task) -> bool:
    """Whether a standalone job was possibly failing on another machine when a task ended. That keeps the count."""
    end = report.waits.open(task).end
    others = (one for one in report.problems if task.is_local and one.machine not in ("", *task.machines))
    return any(one.span.start <= end + SLACK and not report.is_resolved(one, end) for one in others)


def _check_paused(report: JobReport, limit: int) -> None:
    job = report.job
    failures = sorted(
        {one.task: one.span for one in report.problems if one.is_certain and one.events == ("failure",)}.values()
    )
    resets = [*(moment(one.at) for one in job.requests("resume", "pause", "delete", "enable")), *job.disabled]
    resets += [
        Span(one.process.ended, report.waits.open(task).end)
        for task in report.tasks
        for one in task.attempts
        if one.result == "success"
    ]
    for first in range(len(failures) - limit + 1):
        span = Span(failures[first].start, max(one.end for one in failures[first : first + limit]))
        if not touches_any(span, resets) and not any(one.at <= report.notified(span.end) for one in job.pause_notices):
            report.violate("unstopped", span.end, "by pause_after")
