"""Finds the notification that reports a task which was not done."""

from __future__ import annotations

from tests.simulation.outcomes.check.timeline import SLACK, Span, moment
from tests.simulation.outcomes.check.work import Task, Work
from tests.simulation.outcomes.record import Notification

DELAY = 6
"""The seconds for which a notification may be held back, to be combined with the next one."""


class Reports:
    def __init__(self, work: Work) -> None:
        self._work = work
        self._alerts = [one for one in work.record.notifications if one.event in ("failure", "missed")]
        started = {one.id for one in work.runs}
        self._unclaimed = [one for one in self._alerts if one.run not in started for _ in range(self._news(one))]
        """The alerts about runs that never started, once for each such run."""

    def of_failure(self, task: Task) -> Notification | None:
        """Return the alert about the run of a task. One that is combined with another names only one of the runs."""
        for run in task.runs:
            end = self._work.open(task).end
            for one in self._alerts:
                is_alike = run.result == "lost" or (run.result, one.event) == ("failed", "failure")
                is_combined = is_alike and one.at <= self._limit(end)
                if one.job == task.job and one.at >= run.ended and (one.run == run.id or is_combined):
                    return one
        return None

    def claim(self, task: Task) -> Notification | None:
        """Return an alert that reports a task which never started. No other task can use it afterwards."""
        period = Span(task.due.start, self._limit(self._work.open(task).end))
        for one in () if task.runs else self._unclaimed:
            if one.job == task.job and period.touches(moment(one.at)):
                self._unclaimed.remove(one)
                return one
        return None

    def _limit(self, at: float) -> float:
        return self._work.timeline.noticed(at + DELAY) + SLACK

    def _news(self, alert: Notification) -> int:
        """Return how many runs an alert reports. Its count includes those of earlier alerts since the last success."""
        success = max(
            (one.ended for one in self._work.real_runs_of(alert.job) if one.has_succeeded and one.ended < alert.at),
            default=-1e9,
        )
        earlier = [
            one.count
            for one in self._alerts
            if (one.job, one.event) == (alert.job, alert.event) and self._limit(success) < one.at < alert.at
        ]
        return max(1, alert.count - max(earlier, default=0))
