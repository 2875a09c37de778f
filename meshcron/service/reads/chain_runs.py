"""A run and the runs that it has started, for a client that waits for all of them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import NamedTuple

from meshcron.domain.children import can_start
from meshcron.domain.commands import JobView
from meshcron.domain.model import Execution, uid_of_run
from meshcron.domain.reasons import is_wait_for_pause
from meshcron.service.reads.job_records import Record, history_of, parent_run_of, unfinished_records
from meshcron.service.service import Service


class ChainRun(NamedTuple):
    """One run of a chain."""

    run_id: str
    executions: list[Execution]
    is_over: bool
    obstacle: str
    """Why no result can be expected, although it is not over; otherwise ""."""


async def chain_runs(service: Service, run_id: str, is_stored: Callable[[str], Awaitable[bool]]) -> list[ChainRun]:
    """A run and its descendants so far, parents first. Raises UnknownExecution.

    `is_stored` is `executions.is_over`. One log entry ends a run and creates the runs of its children. So each of those
    is either in memory when the first run is seen to be over, or on disk after that wait.
    """
    service.run(run_id)
    unfinished, children = defaultdict[str, list[Record]](list), defaultdict[str, list[str]](list)
    for record in unfinished_records(service):
        unfinished[record.run_id].append(record)
        children[parent_run_of(record)].append(record.run_id)
    is_first_over = run_id not in unfinished and await is_stored(run_id)

    runs, queue = list[ChainRun](), [run_id]
    for parent in queue:
        executions, waits = service.tables.run_executions(parent), unfinished.get(parent, ())
        is_over = is_first_over and not waits
        runs.append(ChainRun(parent, executions, is_over, _obstacle(service, waits) if waits else ""))
        if is_over and executions:
            for child in _children(service, parent):
                async for execution in history_of(service, child.uid):
                    if execution.index < executions[0].index:
                        break
                    if parent_run_of(execution) == parent:
                        children[parent].append(execution.run_id)
            queue += dict.fromkeys(children[parent])
    return runs


def left_out(
    service: Service, runs: Sequence[ChainRun], succeeded: Sequence[ChainRun]
) -> Iterator[tuple[JobView, str]]:
    """Yields each job that follows a success of a finished chain, and has no run in it, with the reason."""
    seen = {uid_of_run(run.run_id) for run in runs if run.executions or not run.is_over}
    for run in succeeded:
        ended_us = max(execution.finished_wall_us for execution in run.executions)
        for child in _children(service, run.run_id):
            is_due = can_start(child.job.when, "success", disabled=False) and child.created_wall_us <= ended_us
            if is_due and child.uid not in seen:
                seen.add(child.uid)
                yield child, _why_not_started(child)


def _obstacle(service: Service, unfinished: Sequence[Record]) -> str:
    if service.job_by_uid(unfinished[0].uid) is None:
        return "the job was deleted"
    if all(is_wait_for_pause(record.reason) for record in unfinished):
        return "the run waits for the end of a pause"
    return ""


def _children(service: Service, run_id: str) -> Sequence[JobView]:
    view = service.job_by_uid(uid_of_run(run_id))
    return service.jobs(view.dependents) if view else ()


def _why_not_started(child: JobView) -> str:
    if child.job.disabled:
        return "the job is disabled"
    if child.job.has_several_parents:
        return "the job needs a run of another parent"
    return "the job was edited meanwhile, or the run was pruned from its history"
