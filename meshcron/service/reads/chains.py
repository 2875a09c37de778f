"""Finds the jobs that depend on each other, and which of their runs belong together."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import NamedTuple

from meshcron.domain.commands import JobView
from meshcron.domain.model import Execution, Status
from meshcron.domain.run_variables import logical_us
from meshcron.errors import UnknownExecution
from meshcron.pacing import paced
from meshcron.service.service import Service
from meshcron.service.timeline import run_of

JOBS_MAX = 24
"""A larger graph is unreadable."""

EXECUTIONS_MAX = 500
"""How many executions of one job are searched for a related run."""

CANDIDATES_MAX = 20
"""How many of their runs are read completely."""

Run = Sequence[Execution]
"""The executions of one run, oldest first. Empty if there is no such run."""


class Chain(NamedTuple):
    """The jobs that are connected to one job through parents and children."""

    jobs: dict[str, JobView]
    """Nearest first, beginning with the job itself."""
    is_complete: bool


def chain_of(service: Service, start: JobView) -> Chain:
    """Searches breadth first, up to JOBS_MAX jobs."""
    jobs, queue = {start.job.name: start}, [start]
    for view in queue:
        for name in (*view.job.parent_jobs, *view.dependents):
            for found in service.jobs([name]) if name not in jobs else ():
                if len(jobs) == JOBS_MAX:
                    return Chain(jobs, is_complete=False)
                jobs[name] = found
                queue.append(found)
    return Chain(jobs, is_complete=True)


def triggered_by(run: Run) -> tuple[str, str] | None:
    """The job and the id of the run whose end started this run (core/catalog/children.py), if that is recorded."""
    env = run[0].env or {}
    return (env["MESHCRON_PARENT"], env["MESHCRON_PARENT_RUN"]) if "MESHCRON_PARENT_RUN" in env else None


async def related_runs(service: Service, chain: Chain, run: Run) -> dict[str, Run]:
    """The runs that belong to `run`, by the names of their jobs. `run` is a run of the chain's first job."""
    queue = [next(iter(chain.jobs))]
    runs = {queue[0]: run}
    async for name in paced(queue):
        view = chain.jobs[name]
        for other in (*view.job.parent_jobs, *view.dependents):
            if other in runs or other not in chain.jobs:
                continue
            if other in view.dependents:
                found = _child_run(service, view, runs[name], chain.jobs[other])
            else:
                found = _parent_run(service, view, runs[name], chain.jobs[other])
            if found:
                runs[other] = found
                queue.append(other)
    return runs


def _parent_run(service: Service, child: JobView, run: Run, parent: JobView) -> Run:
    """The run of a parent that a child's run followed.

    A child records only the parent that ended last. For any other parent, it is the latest run of the same round that
    had ended by then with the result that the child waits for.
    """
    if run[0].trigger != "parent":
        return ()
    recorded, due_us = triggered_by(run), run[0].scheduled_wall_us
    if recorded and recorded[0] == parent.job.name:
        return _read(service, recorded[1])
    earlier = service.history(filters={"uid": parent.uid, "until_wall_us": due_us}, limit=EXECUTIONS_MAX)
    for candidate in _runs(service, _of_round(service, child, parent, run, earlier)):
        if not child.job.has_several_parents:  # a skipped run records no parent, but is due when its parent ends
            if any(execution.finished_wall_us == due_us for execution in candidate):
                return candidate
            continue
        summary = run_of(candidate, due_us)
        result = "success" if summary.status == "success" else "failure"
        if 0 < summary.finished_us <= due_us and summary.status != "skipped" and child.job.when in {result, "always"}:
            return candidate
    return ()


def _child_run(service: Service, parent: JobView, run: Run, child: JobView) -> Run:
    """The run of a child that followed a parent's run."""
    ends = [execution.finished_wall_us for execution in run if execution.finished_wall_us]
    if not ends:
        return ()
    filters = {"uid": child.uid, "since_wall_us": min(ends)}
    may_have_waited = any(execution.status is Status.SKIPPED for execution in run)  # for an offline machine
    if not (may_have_waited or child.job.has_several_parents):
        filters["until_wall_us"] = max(ends)
    later = [
        execution
        for execution in service.history(filters=filters, limit=EXECUTIONS_MAX)
        if execution.trigger == "parent"
    ]
    for candidate in _runs(service, _of_round(service, child, parent, run, later[::-1])):
        if any(execution.run_id == run[0].run_id for execution in _parent_run(service, child, candidate, parent)):
            return candidate
        if candidate[0].scheduled_wall_us > max(ends) and not (may_have_waited or service.schedules.rounds(child.job)):
            break
    return ()


def _of_round(service: Service, child: JobView, parent: JobView, run: Run, others: Run) -> Iterable[Execution]:
    """The executions that can belong to a run. Without rounds, a backfill and a live run never do."""
    rounds, time_us = service.schedules.rounds(child.job), logical_us(run[0])
    if rounds and (period := rounds.period(parent.uid, rounds.time_us(parent.uid, run[0]))):
        found = (execution for execution in others if rounds.time_us(parent.uid, execution) in period)
        return sorted(
            found, key=lambda execution: (execution.status is Status.SKIPPED, logical_us(execution) != time_us)
        )
    return (execution for execution in others if execution.is_backfill == run[0].is_backfill)


def _runs(service: Service, executions: Iterable[Execution]) -> Iterable[Run]:
    run_ids = islice(dict.fromkeys(execution.run_id for execution in executions), CANDIDATES_MAX)
    return filter(None, (_read(service, run_id) for run_id in run_ids))


def _read(service: Service, run_id: str) -> Run:
    try:
        return service.run(run_id)
    except UnknownExecution:  # pruned
        return ()
