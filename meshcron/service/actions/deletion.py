"""Deletes several jobs. A job cannot be deleted while it has children, so the order matters."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from meshcron.domain.reasons import shortlist
from meshcron.errors import Conflict
from meshcron.service.service import Service

CHILDREN_SHOWN_MAX = 10


def check_deletion(service: Service, names: Collection[str]) -> None:
    """Raises Conflict if a job that remains runs after one of these jobs."""
    deleted = set(names)
    for view in service.jobs(sorted(deleted)):
        if remaining := sorted(set(view.dependents) - deleted):
            why = f"other jobs run after {view.job.name!r}: {shortlist(remaining, CHILDREN_SHOWN_MAX)}"
            raise Conflict("", f"{why}. No job was deleted", "delete them too, or change their parents first")


def children_first(service: Service, names: Collection[str]) -> Iterator[list[str]]:
    """These jobs in groups, each without children in later groups. Leaves out those that no longer exist."""
    left = set(names)
    while left := set(filter(service.find_job, left)):  # another request may delete a job between two groups
        ready = sorted([name for name in left if left.isdisjoint(service.job(name).dependents)] or left)
        yield ready
        left -= set(ready)
