"""Finds the parent that pauses a child job."""

from __future__ import annotations

from collections.abc import Callable

from meshcron.domain.model import Job
from meshcron.domain.parents import has_own_schedule, stop_of
from meshcron.service.sources import CatalogSource, JobAttributes


def pause_by_parents(
    catalog: CatalogSource, attrs: JobAttributes, now_us: int, paused_machines: Callable[[Job], str]
) -> str:
    """Why a job without its own schedule is not triggered, such as `paused because dump is disabled`; else "".

    A job is paused while one of its parents is, or all of them are stopped. That passes on to its own children.
    `paused_machines` describes the pause of machines that stops a whole job, such as `nas is paused`.
    """
    unvisited, seen = [attrs], {attrs.uid}
    while unvisited:
        child = unvisited.pop()
        if has_own_schedule(child.job, child.next_wall_us):
            continue
        parents = [parent for parent in map(catalog.named, child.job.parent_jobs) if parent]
        active = [parent for parent in parents if not stop_of(parent.job, now_us)]
        if parents and not active:
            return f"paused because {parents[0].job.name} {stop_of(parents[0].job, now_us)}"
        for parent in active:
            if parent.job.paused_until > now_us:
                return f"paused because {parent.job.name} is paused"
            if note := paused_machines(parent.job):
                return f"paused because {note}"
            if parent.uid not in seen:
                seen.add(parent.uid)
                unvisited.append(parent)
    return ""
