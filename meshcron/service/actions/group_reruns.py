"""Decides which jobs of a group of failures can be repeated together, and why the others are left out."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from meshcron.domain.results import FAILURES
from meshcron.domain.run_variables import given
from meshcron.errors import MeshcronError
from meshcron.pacing import paced
from meshcron.service.actions.reruns import Rerun, plan_rerun
from meshcron.service.caller import Caller
from meshcron.service.job_cache import JobCache
from meshcron.service.service import Service

RUNNING = "already running, or waiting to start"
NEWER = "a newer problem, which stays on the Overview"


async def plan_group(
    job_cache: JobCache, caller: Caller, shown: Mapping[str, str], *, only_shown: bool
) -> tuple[dict[str, Rerun], dict[str, str]]:
    """The plan for each job's newest failure by its run id, and the reason for each other job by its name.

    `shown` has the run that the user saw for each job. With `only_shown`, no other run is repeated.
    """
    service, plans, left_out = job_cache.service, dict[str, Rerun](), dict[str, str]()
    statuses = job_cache.statuses(service.cluster.cluster_wall_us())
    async for name in paced(shown):
        attrs = service.catalog.named(name)
        problems = statuses.of(attrs).problems if attrs else ()
        run_id = next((one.run_id for one in problems if one.status in FAILURES), None)
        if attrs is None or attrs.job.disabled:
            left_out[name] = "disabled or deleted"
        elif run_id is None:
            left_out[name] = "no longer failing"
        elif attrs.job.is_monitor:
            left_out[name] = "a monitor, which runs outside the cluster"
        elif attrs.open_ids or any(not one.awaits_agent for one in service.catalog.waiting_for(attrs.uid)):
            left_out[name] = RUNNING
        elif only_shown and run_id != shown[name]:
            left_out[name] = NEWER
        elif isinstance(plan := _plan(service, caller, run_id), str):
            left_out[name] = plan
        else:
            plans[run_id] = plan
    parents = [one.name for one in plans.values()] + [name for name, why in left_out.items() if why == RUNNING]
    descendants = await _started_by(service, parents)
    for run_id in [run_id for run_id, one in plans.items() if one.name in descendants]:
        left_out[plans.pop(run_id).name] = "triggered by the success of a parent job"
    return plans, left_out


def _plan(service: Service, caller: Caller, run_id: str) -> Rerun | str:
    """The plan, or why this run needs a decision of its own."""
    try:
        plan = plan_rerun(service, caller, run_id, asks=True)
    except MeshcronError as error:
        return str(error)
    if given(plan.env):
        return "started manually with variables"
    return "a later run exists, so a repeat would be a backfill" if plan.is_backfill else plan


async def _started_by(service: Service, names: Collection[str]) -> set[str]:
    """The descendants that start if these jobs succeed. A child needs each parent that has not triggered it yet."""
    queue, succeeding, started = list(names), set(names), set[str]()
    async for parent in paced(map(service.find_job, queue)):
        for child in service.jobs(parent.dependents if parent else ()):
            job, join = child.job, service.catalog.joins.get(child.uid)
            awaited = set(job.parent_jobs).difference(join.parents if join else ())
            if job.name not in started and not job.disabled and job.when != "failure" and awaited <= succeeding:
                started.add(job.name)
                succeeding.add(job.name)
                queue.append(job.name)
    return started
