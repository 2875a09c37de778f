"""Forecasts which descendants of a job its run starts, by the rule of `domain/children.py`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from meshcron.domain.children import ParentResult, can_start
from meshcron.domain.commands import JobView
from meshcron.domain.health import problems_of
from meshcron.formats.pending import Join
from meshcron.pacing import paced
from meshcron.service.service import Service


def follows(child: JobView, after: ParentResult) -> bool:
    """Whether a child job can start after a run of its parent with this result."""
    return can_start(child.job.when, after, disabled=child.job.disabled)


def descendants(service: Service, parent: JobView, after: ParentResult) -> Iterator[JobView]:
    """Yields each job that a run can lead to if all runs have this result, nearest first. Other parents are ignored."""
    queue, found = list(parent.dependents), set[str]()
    for name in queue:
        if name not in found and (child := service.find_job(name)) and follows(child, after):
            found.add(name)
            yield child
            queue += child.dependents


async def started_by(service: Service, names: Sequence[str]) -> set[str]:
    """The descendants that start if these jobs succeed. A child needs each parent that has not triggered it yet."""
    queue, succeeding, started = list(names), set(names), set[str]()
    now_us = service.cluster.cluster_wall_us()
    async for parent in paced(map(service.find_job, queue)):
        for child in service.jobs(parent.dependents if parent else ()):
            job, join = child.job, service.catalog.joins.get(child.uid)
            others = service.jobs(job.parent_jobs) if join else ()
            present = {other.job.name for other in others if join and _has_result(service, join, other, now_us)}
            if job.name not in started and follows(child, "success") and set(job.parent_jobs) - present <= succeeding:
                started.add(job.name)
                succeeding.add(job.name)
                queue.append(job.name)
    return started


def _has_result(service: Service, join: Join, parent: JobView, now_us: int) -> bool:
    """Whether a parent has triggered a child in this round, and no newer run of it has failed or was missed."""
    records = service.catalog.health.by_job.get(parent.uid, {}).values()
    times = (problem.as_of_wall_us for record in records for problem in problems_of(parent.job, record))
    return join.has_result(parent.job.name, parent.uid, now_us, after_us=max(times, default=-1))
