"""Finds the failed jobs that have the same error. The health records hold no output, so this reads the history."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from meshcron.cache import Cache
from meshcron.containment import attempt
from meshcron.domain.excerpts import last_line
from meshcron.domain.health import Problem
from meshcron.domain.model import Execution
from meshcron.domain.pauses import pausing_failures
from meshcron.domain.problem_groups import Cause, Group, cause_of, grouped, merged
from meshcron.domain.reasons import reworded
from meshcron.domain.results import FAILURES
from meshcron.pacing import paced
from meshcron.service.health.status import JobStatus
from meshcron.service.last_run import KNOWN_MAX
from meshcron.service.seen import covers
from meshcron.service.service import Service
from meshcron.service.sources import JobAttributes


class FailedJob(NamedTuple):
    name: str
    failure: Problem
    """Its newest failure."""
    cause: Cause | None
    """None if its machines have different errors, because a group would hide all but one of them."""
    errors: tuple[str, ...]
    """A line for each different failure, newest first."""
    log_index: int
    """The log entry of its newest problem."""
    has_missed: bool
    is_paused: bool


class FailureGroups:
    """Groups the jobs whose status is `failed`. It reads the disk once for each failure."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._known: Cache[int, FailedJob] = Cache(KNOWN_MAX)

    async def of(
        self, jobs: Iterable[tuple[JobAttributes, JobStatus]], errors: dict[str, str]
    ) -> list[Group[FailedJob]]:
        """The groups among these jobs, largest first."""
        return groups_of(await self.failed(jobs, errors))

    async def failed(self, jobs: Iterable[tuple[JobAttributes, JobStatus]], errors: dict[str, str]) -> list[FailedJob]:
        """Those of these jobs whose status is `failed`. A job whose failure cannot be read is in `errors` instead."""
        failed, on_disk = [], self._service.tables.applied_index()
        async for attrs, status in paced(pair for pair in jobs if pair[1].status == "failed" and not pair[1].error):
            version = attrs.job, status.problems, status.problems[0].index <= on_disk
            if known := self._known.get(attrs.uid, version):
                failed.append(known)
            elif failed_job := attempt(errors, attrs.job.name, self._read, attrs, status):
                failed.append(self._known.put(attrs.uid, version, failed_job))
        return failed

    def _read(self, attrs: JobAttributes, status: JobStatus) -> FailedJob:
        """Reads the errors of a failed job from the history. Acknowledged failures add no error and no cause."""
        problems = [problem for problem in status.problems if not covers(attrs, problem)]
        failures = [problem for problem in problems if problem.status in FAILURES]
        executions = self._executions_of(failures)

        causes: list[Cause | None] = []
        errors: dict[str, str] = {}
        for failure in failures:
            execution = executions.get(failure.execution_id)  # None if it was pruned, or is not on disk yet
            cause = cause_of(execution.status, execution.exit_code, execution.output_tail) if execution else None
            causes.append(cause)
            if cause:
                # Errors that differ only in a time or a process ID have the same key. The newest stands for them.
                errors.setdefault(cause.key, cause.error)
            elif line := _without_error_line(failure, execution):
                errors.setdefault(line, line)

        return FailedJob(
            name=attrs.job.name,
            failure=next(problem for problem in status.problems if problem.status in FAILURES),
            cause=_common_cause(causes),
            errors=tuple(errors.values()),
            log_index=status.problems[0].index,
            has_missed=problems != failures,
            is_paused=bool(pausing_failures(attrs.job)),
        )

    def _executions_of(self, failures: Iterable[Problem]) -> dict[str, Execution]:
        """The executions of the failures' runs, by ID. A run that has failed on several machines is read once."""
        executions = {}
        for run_id in {failure.run_id for failure in failures}:
            for execution in self._service.tables.run_executions(run_id):
                executions[execution.id] = execution
        return executions


def groups_of(failed: Iterable[FailedJob]) -> list[Group[FailedJob]]:
    """The groups among these jobs, largest first."""
    return grouped(failed, lambda failed_job: failed_job.name, lambda failed_job: failed_job.cause)[0]


def _common_cause(causes: Sequence[Cause | None]) -> Cause | None:
    """The cause that all failures of a job share. None if they differ, or if one of them has no error line."""
    known = [cause for cause in causes if cause]
    if len(known) < len(causes):
        return None
    keys = {cause.key for cause in known}
    return merged(known) if len(keys) == 1 else None


def _without_error_line(problem: Problem, record: Execution | None) -> str:
    """The reason of a failure, and the last line of its output."""
    return ": ".join(filter(None, (reworded(problem.reason), last_line(record.output_tail) if record else "")))
