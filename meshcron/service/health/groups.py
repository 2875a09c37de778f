"""Finds the failed jobs that have the same error. The health records hold no output, so this reads the history."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from meshcron.cache import Cache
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

    async def of(self, jobs: Iterable[tuple[JobAttributes, JobStatus]]) -> list[Group[FailedJob]]:
        """The groups among these jobs, largest first."""
        return groups_of(await self.failed(jobs))

    async def failed(self, jobs: Iterable[tuple[JobAttributes, JobStatus]]) -> list[FailedJob]:
        """Those of these jobs whose status is `failed`."""
        failed, on_disk = [], self._service.tables.applied_index()
        async for attrs, status in paced(pair for pair in jobs if pair[1].status == "failed"):
            version = attrs.job, status.problems, status.problems[0].index <= on_disk
            known = self._known.get(attrs.uid, version)
            failed.append(known or self._known.put(attrs.uid, version, self._read(attrs, status)))
        return failed

    def _read(self, attrs: JobAttributes, status: JobStatus) -> FailedJob:
        problems = [one for one in status.problems if not covers(attrs, one)]
        failures = [one for one in problems if one.status in FAILURES]
        runs = map(self._service.tables.run_executions, {one.run_id for one in failures})
        by_id = {one.id: one for run in runs for one in run}
        records = [by_id.get(one.execution_id) for one in failures]
        causes = [cause_of(one.status, one.exit_code, one.output_tail) if one else None for one in records]
        is_alike = len({one and one.key for one in causes}) == 1
        cause = merged(known) if is_alike and (known := list(filter(None, causes))) else None
        errors: dict[str, str] = {}
        for problem, record, found in zip(failures, records, causes, strict=True):
            if line := found.error if found else _without_error_line(problem, record):
                errors.setdefault(found.key if found else line, line)
        return FailedJob(
            name=attrs.job.name,
            failure=next(one for one in status.problems if one.status in FAILURES),
            cause=cause,
            errors=tuple(errors.values()),
            log_index=status.problems[0].index,
            has_missed=problems != failures,
            is_paused=bool(pausing_failures(attrs.job)),
        )


def groups_of(failed: Iterable[FailedJob]) -> list[Group[FailedJob]]:
    """The groups among these jobs, largest first."""
    return grouped(failed, lambda one: one.name, lambda one: one.cause)[0]


def _without_error_line(problem: Problem, record: Execution | None) -> str:
    """The reason of a failure, and the last line of its output."""
    return ": ".join(filter(None, (reworded(problem.reason), last_line(record.output_tail) if record else "")))
