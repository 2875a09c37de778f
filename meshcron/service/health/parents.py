"""Finds the parent that pauses a child job."""

from __future__ import annotations

from collections.abc import Callable

from meshcron.domain.model import Job
from meshcron.domain.parents import has_own_schedule, stop_of
from meshcron.service.sources import CatalogSource, JobAttributes


def pause_by_parents(
    catalog: CatalogSource,
    attrs: JobAttributes,
    now_us: int,
    paused_machines: Callable[[Job], str],
    known: dict[int, str],
) -> str:
    """Why a job without its own schedule is not triggered, such as `paused because dump is disabled`; else "".

    A job is paused while one of its parents is, or all of them are stopped. That passes on to its own children.
    `paused_machines` describes the pause of machines that stops a whole job, such as `nas is paused`.
    `known` collects the results by uid, so that a list examines each job of a chain only once.
    """
    # A job is visited twice: on the way up, and with its active parents once their results are known.
    unvisited: list[tuple[JobAttributes, list[JobAttributes]]] = [(attrs, [])]
    found: dict[int, str] = {}
    while unvisited:
        child, active = unvisited.pop()
        if active:
            notes = (found.get(parent.uid) or known.get(parent.uid) for parent in reversed(active))
            found[child.uid] = next(filter(None, notes), "")
        elif child.uid not in known and child.uid not in found:
            found[child.uid], active = _direct_pause(catalog, child, now_us, paused_machines)
            if active:
                unvisited += [(child, active), *((parent, []) for parent in active)]
    known |= found  # only now, so that an error leaves no unfinished result
    return known[attrs.uid]


def _direct_pause(
    catalog: CatalogSource, child: JobAttributes, now_us: int, paused_machines: Callable[[Job], str]
) -> tuple[str, list[JobAttributes]]:
    """Why a job's own parents pause it. If they do not, the parents whose pause it would inherit."""
    if has_own_schedule(child.job, child.next_wall_us):
        return "", []
    parents = [parent for parent in map(catalog.named, child.job.parent_jobs) if parent]
    active = [parent for parent in parents if not stop_of(parent.job, now_us)]
    if parents and not active:
        return f"paused because {parents[0].job.name} {stop_of(parents[0].job, now_us)}", []
    for parent in active:
        if parent.job.paused_until > now_us:
            return f"paused because {parent.job.name} is paused", []
        if note := paused_machines(parent.job):
            return f"paused because {note}", []
    return "", active
