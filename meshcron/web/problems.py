"""Adds what the history knows to the problems of a job. A problem outlives its records, so each of them is optional."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from meshcron.domain.health import Problem
from meshcron.domain.model import Execution
from meshcron.domain.reasons import NO_RETRY, reworded
from meshcron.domain.results import FAILURES
from meshcron.errors import UnknownExecution
from meshcron.service.health.status import JobStatus
from meshcron.service.last_success import LastSuccess, last_success
from meshcron.service.missed_run import MissedRun, missed_run
from meshcron.service.reads.absences import Absence, absences
from meshcron.service.seen import covers
from meshcron.service.service import Service
from meshcron.service.sources import JobAttributes
from meshcron.service.timeline import RunSummary, run_of
from meshcron.web.widgets import where


class Failure(Struct, frozen=True):
    """The newest failure of a job. One that needs attention comes before an acknowledged one."""

    problem: Problem
    run: RunSummary | None
    """None if it was pruned."""
    failed_on: str
    """Where the job is failing, such as `on db1`."""
    last_success: LastSuccess
    """On the machine of `problem`."""
    is_acknowledged: bool

    @property
    def result(self) -> str:
        """The worst result of the run's machines: `failed`, `timeout` or `lost`."""
        return self.run.status if self.run else self.problem.status

    @property
    def wall_us(self) -> int:
        """When it failed; 0 = unknown."""
        return self.problem.ended_wall_us or self.problem.due_wall_us

    @property
    def why(self) -> str:
        """The cause, if the run's exit code does not give it. Only the problem knows that a retry was given up."""
        is_in_run = self.run is not None and NO_RETRY not in self.problem.reason
        return self.run.decisive_part.why if self.run and is_in_run else reworded(self.problem.reason)


class Miss(Struct, frozen=True):
    """The newest missed run of a job."""

    run: MissedRun
    has_record: bool
    absences: Sequence[Absence]
    last_success: LastSuccess
    is_acknowledged: bool


class Problems(Struct, frozen=True):
    """A job, its status, and the details of its problems."""

    attributes: JobAttributes
    status: JobStatus
    failure: Failure | None
    miss: Miss | None

    @property
    def run_id(self) -> str:
        """The run that Acknowledge names, so that it cannot cover a later run that the user has not seen."""
        return next((problem.run_id for problem in self.status.problems if problem.run_id), "")


async def problems_of(service: Service, attributes: JobAttributes, status: JobStatus, now_us: int) -> Problems:
    """Reads the history only for a job that has failed or missed a run."""
    return Problems(
        attributes, status, _failure(service, attributes, status, now_us), await _miss(service, attributes, status)
    )


def _failure(service: Service, attributes: JobAttributes, status: JobStatus, now_us: int) -> Failure | None:
    failures = [problem for problem in status.problems if problem.status in FAILURES]
    if not failures:
        return None
    problem = max(failures, key=lambda problem: (not covers(attributes, problem), problem.index, problem.ended_wall_us))
    executions, run = _executions(service, problem.run_id), None
    for some in (executions, [execution for execution in executions if execution.id == problem.execution_id]):
        if some and (found := run_of(some, now_us)).status in FAILURES:  # the run may go on elsewhere
            run = run or found
    machines = {problem.machine for problem in failures if problem.machine}
    is_one_run = run is not None and machines <= set(run.failed_machines)
    return Failure(
        problem,
        run,
        run.failed_on if run and is_one_run else f"on {where.named(machines)}" if machines else "",
        last_success(
            service,
            attributes,
            run.decisive_part.agent if run else problem.machine,
            problem.run_id,
            problem.due_wall_us,
        ),
        covers(attributes, problem),
    )


async def _miss(service: Service, attributes: JobAttributes, status: JobStatus) -> Miss | None:
    run = missed_run(status.problems)
    if run is None:
        return None
    has_record = bool(_executions(service, run.run_id))
    last = last_success(service, attributes, next(iter(run.agents), ""), run.run_id, run.due_us)
    is_acknowledged = all(
        covers(attributes, problem)
        for problem in status.problems
        if (problem.run_id, problem.kind) == (run.run_id, "missed")
    )
    absent = await absences(service, attributes.job, run.reason, run.agents, run.due_us)
    return Miss(run, has_record, absent, last, is_acknowledged)


def _executions(service: Service, run_id: str) -> Sequence[Execution]:
    try:
        return service.run(run_id) if run_id else ()
    except UnknownExecution:
        return ()
