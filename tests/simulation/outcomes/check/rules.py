"""The rules for a story on one machine: each scheduled time runs once, under its own date, or somebody is notified."""

from __future__ import annotations

from itertools import pairwise
from typing import NamedTuple

from tests.simulation.outcomes.check.excuses import excuse_of
from tests.simulation.outcomes.check.removed_parents import removal_of
from tests.simulation.outcomes.check.reports import Reports
from tests.simulation.outcomes.check.runs import Run
from tests.simulation.outcomes.check.stand_ins import Assumption
from tests.simulation.outcomes.check.timeline import SLACK, Span, moment, touches_any
from tests.simulation.outcomes.check.verdict import Verdict
from tests.simulation.outcomes.check.work import Task, Work
from tests.simulation.outcomes.clock import rfc3339
from tests.simulation.outcomes.record import Record, Status


def judge_single(record: Record, assumption: Assumption) -> Verdict:
    check = _Check(Work(record, assumption))
    check.run()
    return check.verdict


class _Problem(NamedTuple):
    """A task that has failed or was missed, and when the user was notified."""

    task: Task
    since: float


class _Check:
    def __init__(self, work: Work) -> None:
        self.verdict = Verdict()
        self._work, self._timeline = work, work.timeline
        self._reports = Reports(work)
        self._problems: list[_Problem] = []

    def run(self) -> None:
        for task in self._work.tasks:
            self._check_done(task)
            self._check_once(task)
            self._check_wanted(task)
        for run in self._work.runs:
            self._check_date(run)
            self._check_repeat(run)
        for status in self._work.record.statuses:
            self._check_status(status)
        for job in self._timeline.jobs:
            self._check_quiet(job)

    def _violate(self, rule: str, subject: Task | Run) -> None:
        self.verdict.violate(rule, subject.job, subject.time)

    def _check_done(self, task: Task) -> None:
        """A task succeeds, or an exception applies, or the user is notified. A repeat can do the work of its time."""
        if any(one.has_succeeded for one in task.runs):
            return
        alert = self._reports.of_failure(task)
        if not alert and (name := excuse_of(self._work, task)):
            self.verdict.allow(name)
        elif alert := alert or self._reports.claim(task):
            self._problems.append(_Problem(task, alert.at))
        elif not any(
            one.time == task.time and one.has_succeeded and self._work.active(one).end >= task.due.start - SLACK
            for one in self._work.real_runs_of(task.job)
        ):
            self._violate("never", task)

    def _check_once(self, task: Task) -> None:
        """A task has one run, and only a failed process is followed by another."""
        if any(one.result != "failed" for run in task.runs for one in run.processes[:-1]):
            self._violate("twice", task)
        if len(task.runs) > 1:
            self._violate("twice", task)

    def _check_repeat(self, run: Run) -> None:
        """A repeat that is requested after a success is deliberate. One that is accepted earlier doubles the work."""
        if not (run.request and run.origin == "repeat" and run.has_succeeded):
            return
        for other in self._work.real_runs_of(run.job):
            if other is not run and other.time == run.time and other.has_succeeded and other.origin != "run":
                asked = other.request.at if other.request else other.parent.ended if other.parent else other.time
                if asked <= run.request.at < other.ended:
                    self._violate("twice", run)

    def _check_wanted(self, task: Task) -> None:
        """A scheduled time does not run if it was due while the job was stopped, or after the job got another time."""
        timeline, job = self._timeline, task.job
        if task.kind == "recurring" and task.runs:
            stops = (*timeline.disabled(job), *timeline.paused(job), *timeline.blackouts(job))
            if any(one.surrounds(task.due) for one in stops):
                self._violate("unwanted", task)
        if task.kind != "one-shot":
            return
        current = [span for span, time in timeline.values(job, "at") if time == task.time]
        for run in task.runs:
            for before, process in pairwise([None, *run.processes]):
                waited = Span(before.ended if before else task.due.start, process.at)
                moved = max(one.end for one in current)
                if process.at <= moved or (before and waited.start > moved - SLACK):
                    continue
                if process.at <= timeline.noticed(moved + SLACK) + SLACK:
                    self.verdict.allow("already dispatched")
                else:
                    self._violate("unwanted", task)

    def _check_date(self, run: Run) -> None:
        """Each process of a run has the logical time of its task, with the offset and the date of the job's zone."""
        text = rfc3339(run.time)
        found = {
            (one.variables["MESHCRON_LOGICAL_TIME"], one.variables["MESHCRON_LOGICAL_DATE"]) for one in run.processes
        }
        if found != {(text, text[:10])}:
            self._violate("date", run)
        elif run.parent and len(self._work.parents(run.job)) > 1 and run.began < removal_of(self._timeline, run.job).at:
            self._check_round(run)
        elif not any(run in one.runs and self._is_time_of(run, one) for one in self._work.tasks):
            self._violate("date", run)

    @staticmethod
    def _is_time_of(run: Run, task: Task) -> bool:
        if run.request and run.origin != "repeat":  # the request takes a moment
            return 0 <= run.time - task.time <= 1
        return run.time == task.time and run.began >= task.time - 1

    def _check_round(self, run: Run) -> None:
        """The child of several parents combines the results of one round, and has the latest of their times."""
        joins = self._work.joins(run.job)
        combinations = joins.combinations(run)
        if not combinations:
            self._violate("mixed", run)
        elif all(run.time != max(one.time for one in some) for some in combinations):
            self._violate("date", run)
        elif joins.is_outdated(run):
            self._violate("outdated", run)
        elif joins.counts_twice([one for one in self._work.runs_of(run.job) if one.began <= run.began]):
            self._violate("twice", run)

    def _check_status(self, status: Status) -> None:
        """A job needs attention until a run for the time of its problem, or for a later time, has ended."""
        ended = [one for one in self._work.real_runs_of(status.job) if one.ended <= status.at]
        for task, since in () if status.needs_attention else self._problems:
            if task.job != status.job or not task.is_live or since > status.at:
                continue
            others = [one for one in ended if one not in task.runs]
            if any(one.time >= task.time or self._is_delayed_past(one, task) for one in others):
                continue
            if touches_any(moment(status.at), self._timeline.disabled(task.job)):
                self.verdict.allow("disabled job needs no attention")
            else:
                self._violate("green", task)

    def _is_delayed_past(self, run: Run, task: Task) -> bool:
        """Whether the jitter of a scheduled run has made it later than a task, although its logical time is earlier."""
        jitter = max((most or 0 for _, most in self._timeline.values(run.job, "jitter")), default=0)
        return jitter > 0 and run.origin == "schedule" and task.time <= run.began <= run.time + jitter + SLACK

    def _check_quiet(self, job: str) -> None:
        """A job whose tasks have all succeeded on time never needs attention. Only a custom run can cause an alert."""
        troubled = [
            task.origin
            for task in self._work.tasks_of(job)
            if not (task.runs and task.runs[0].has_succeeded and task.runs[0].began <= task.due.end + SLACK)
        ]
        runs = self._work.runs_of(job)
        troubled += [run.origin for run in runs if any(process.result != "success" for process in run.processes)]
        record = self._work.record
        for alert in (one for one in record.notifications if one.job == job and not troubled):
            self.verdict.violate("false alert", job, alert.at)
        if set(troubled) <= {"dry_run"}:
            for status in (one for one in record.statuses if one.job == job and one.needs_attention):
                self.verdict.violate("red", job, status.at)
