"""Finds the run that a job has missed, unless a later run has taken its place."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct

from meshcron.domain.health import Problem
from meshcron.domain.model import Execution, Status
from meshcron.domain.results import problem_of
from meshcron.service.service import Service
from meshcron.service.sources import JobAttributes

READ_MAX = 3000
"""How many executions of a job are searched: the 100 runs that a job keeps by default, on 30 machines."""


class MissedRun(Struct, frozen=True):
    """A run that did not start on some or all of its machines, for a reason that causes a `missed` notification."""

    run_id: str
    due_us: int
    """The scheduled time. If one record covers several times, this is the last."""
    agents: tuple[str, ...]
    """The machines that missed it. Empty if it was never assigned."""
    reason: str
    """The stored reason."""


def missed_run(problems: Iterable[Problem]) -> MissedRun | None:
    """The newest missed run among the problems of a job. A lost one counts as a failure."""
    missed = [problem for problem in problems if problem.status == Status.SKIPPED]
    if (newest := max(missed, key=lambda problem: problem.due_wall_us, default=None)) is None:
        return None
    agents = sorted({problem.machine for problem in missed if problem.machine and problem.run_id == newest.run_id})
    return MissedRun(newest.run_id, newest.due_wall_us, tuple(agents), newest.reason)


class _Known(Struct, frozen=True):
    """A cached result, and the values whose change outdates it."""

    run: MissedRun | None
    attrs: JobAttributes
    """The metrics do not count the misses in a snapshot, but a snapshot replaces this object."""
    missed_wall_us: int
    error_count: int
    """It decreases when a machine reports that a lost execution never started."""
    recorded: int
    """Compared only if there is a missed run, which the next record may replace."""


class MissedRuns:
    """Finds the missed run of each job in its history, for a cluster without health records.

    A job without one is read from the disk once, and again after a miss.
    """

    def __init__(self, service: Service) -> None:
        self._service = service
        self._run_counts = service.cluster.run_counts
        self._known: dict[int, _Known] = {}
        """By uid. Every job is looked up after every change, for which `Cache` is too slow."""

    def of(self, attrs: JobAttributes) -> MissedRun | None:
        """The newest missed run of a job; None if there is none, or if the job has run since."""
        if self.is_known(attrs):
            return self._known[attrs.uid].run
        service, missed_wall_us = self._service, self._run_counts(attrs.uid).missed_wall_us
        found = self._read(attrs.uid) if attrs.recorded else None
        may_be_outdated = found or missed_wall_us or attrs.error_count
        if not may_be_outdated or service.tables.applied_index() >= service.index():  # else a write is pending
            self._forget_deleted()
            self._known[attrs.uid] = _Known(found, attrs, missed_wall_us, attrs.error_count, attrs.recorded)
        return found

    def is_known(self, attrs: JobAttributes) -> bool:
        """Whether the result for this job is cached."""
        known = self._known.get(attrs.uid)
        return (
            known is not None
            and known.attrs is attrs
            and known.error_count == attrs.error_count
            and known.missed_wall_us == self._run_counts(attrs.uid).missed_wall_us
            and (known.run is None or known.recorded == attrs.recorded)
        )

    def _forget_deleted(self) -> None:
        uids = self._service.catalog.uids
        if len(self._known) > 2 * len(uids):
            self._known = {uid: self._known[uid] for uid in uids.values() if uid in self._known}

    def _read(self, uid: int) -> MissedRun | None:
        history = self._service.history
        if not any(map(_is_missed, history(filters={"uid": uid, "status": Status.SKIPPED}, limit=READ_MAX))):
            return None
        return newest_missed(history(filters={"uid": uid}, limit=READ_MAX))


def newest_missed(executions: Iterable[Execution]) -> MissedRun | None:
    """The newest missed run among the executions of one job, which are sorted newest first.

    A later run takes the place of a missed run, whatever its result, except on the machines where it did not run.
    """
    runs: dict[str, list[Execution]] = {}
    for execution in executions:
        runs.setdefault(execution.run_id, []).append(execution)
    absent: set[str] | None = None  # the machines that took part in none of the later runs; None = no later run
    for run in sorted(runs.values(), key=lambda run: -run[-1].index):
        missed = [
            execution for execution in run if _is_missed(execution) and (absent is None or execution.node_id in absent)
        ]
        if missed := [execution for execution in missed if not _is_caught_up(execution, run)]:
            first, agents = missed[0], sorted({execution.agent for execution in missed if execution.agent})
            due_us = max(first.scheduled_wall_us, first.until_wall_us)
            return MissedRun(first.run_id, due_us, tuple(agents), first.reason)
        if ran := {
            execution.node_id for execution in run if execution.status.final and execution.status is not Status.SKIPPED
        }:
            others = {execution.node_id for execution in run} - ran
            absent = others if absent is None else absent & others
    return None


def _is_caught_up(skipped: Execution, run: Sequence[Execution]) -> bool:
    """Whether an execution that never started got another attempt. That may move if the run has only one machine."""
    is_alone = all(execution.node_id == skipped.node_id for execution in run if execution.attempt == skipped.attempt)
    following = (
        execution for execution in run if execution.attempt == skipped.attempt + 1 and execution.trigger != "retry"
    )
    return any(is_alone or execution.node_id == skipped.node_id for execution in following)


def _is_missed(execution: Execution) -> bool:
    """A lost execution may also cause a `missed` notification, but it already counts as a failure."""
    return execution.status is Status.SKIPPED and problem_of(execution) == "missed"
