"""Records the problems that the jobs had in data of protocol 5 or older, which has no health records.

Only the history and the counters show those problems, so the leader reads them there and commits them. Until it has
finished, the API refuses the requests that could show a failed job as fine (api/base/handler.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence

import structlog
from msgspec.structs import replace

from meshcron.containment import Contained
from meshcron.domain.commands import RecordProblems
from meshcron.domain.health import Health, Problem
from meshcron.domain.model import Execution, Status
from meshcron.domain.results import FAILURES, problem_of
from meshcron.pacing import paced
from meshcron.service.last_run import LastRuns
from meshcron.service.missed_run import MissedRun
from meshcron.service.service import Service
from meshcron.service.sources import JobAttributes

PROBLEMS_PER_ENTRY = 50
REASON_CHARS_MAX = 500
"""With these limits, the problems fit into a log entry."""

READ_MAX = 3000
"""How many executions of a job are searched for a missed run: the 100 runs that it keeps by default, on 30 machines."""

DISK_POLL_SECONDS = 0.01
"""The interval between checks whether the history has all applied entries."""

log = structlog.get_logger("meshcron")


async def derive_health(service: Service) -> None:
    """Complete the health records, unless they are complete. Only the leader can do this.

    Raises NoLeader, NotLeader and OutcomeUnknown. A later call finishes what is left.
    """
    if service.catalog.health.is_derived:
        return
    index = service.index()
    while service.tables.applied_index() < index:  # noqa: ASYNC110 - the service has no event for this
        await asyncio.sleep(DISK_POLL_SECONDS)
    last_runs, found = LastRuns(service), list[tuple[int, Problem]]()
    async for attrs in paced(service.all_job_attributes()):
        problems = _problems(service, last_runs, attrs)
        found += ((attrs.uid, replace(problem, reason=problem.reason[:REASON_CHARS_MAX])) for problem in problems)
    for at in range(0, len(found) + 1, PROBLEMS_PER_ENTRY):
        some = tuple(found[at : at + PROBLEMS_PER_ENTRY])
        await service.write(type(None), RecordProblems(some, is_last=len(some) < PROBLEMS_PER_ENTRY))
    log.info("recorded the status of the jobs from their history", problems=len(found))


def _problems(service: Service, last_runs: LastRuns, attrs: JobAttributes) -> Sequence[Problem]:
    """The API waits for all jobs, so a job whose history cannot be read is judged by its counters."""
    with Contained(attrs.job.name):
        return health_from_history(service, last_runs, attrs).problems
    return [_failure(attrs, attrs.last_status)] if attrs.last_status in FAILURES else []


def health_from_history(service: Service, last_runs: LastRuns, attrs: JobAttributes) -> Health:
    """The record of a job as a whole."""
    last, problems = last_runs.of(attrs), list[Problem]()
    if last.status in FAILURES:
        for machine in last.agents or ("",):
            filters = {"uid": attrs.uid, "status": Status(last.status)} | ({"agent": machine} if machine else {})
            newest = next(iter(service.history(filters=filters, limit=1)), None)
            problems.append(_failure(attrs, last.status, machine, newest))
    if missed := missed_in_history(service, attrs):
        problems += (
            Problem(
                kind="missed",
                status=Status.SKIPPED.value,
                run_id=missed.run_id,
                machine=machine,
                reason=missed.reason,
                due_wall_us=missed.due_us,
            )
            for machine in missed.agents or ("",)
        )
    result = attrs.last_status if attrs.last_status == "skipped" else last.status
    return Health(uid=attrs.uid, result=result, problems=tuple(problems))


def _failure(attrs: JobAttributes, status: str, machine: str = "", found: Execution | None = None) -> Problem:
    """A failure of a job. Without its record, which may have been pruned, only the counters describe it."""
    return Problem(
        kind="failure",
        status=status,
        run_id=found.run_id if found else "",
        execution_id=found.id if found else "",
        machine=machine,
        reason=found.reason if found else "",
        due_wall_us=found.scheduled_wall_us if found else attrs.last_error_wall_us,
        ended_wall_us=(found and found.finished_wall_us) or attrs.last_error_wall_us,
    )


def missed_in_history(service: Service, attrs: JobAttributes) -> MissedRun | None:
    """The newest missed run of a job; None if there is none, or if the job has run since."""
    skipped = service.history(filters={"uid": attrs.uid, "status": Status.SKIPPED}, limit=READ_MAX)
    if not any(map(_is_missed, skipped)):
        return None
    return _newest_missed(service.history(filters={"uid": attrs.uid}, limit=READ_MAX))


def _newest_missed(executions: Iterable[Execution]) -> MissedRun | None:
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
