"""Finds the families of jobs: those that are connected as parents and children, directly or through other jobs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable


def family_names(links: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Map each job in `links`, which are pairs of a child and its parent, to one job that stands for its family."""
    relatives: defaultdict[str, list[str]] = defaultdict(list)
    for child, parent in links:
        relatives[child].append(parent)
        relatives[parent].append(child)

    families: dict[str, str] = {}
    for first in relatives:
        to_visit = [first]
        while to_visit:
            name = to_visit.pop()
            if name not in families:
                families[name] = first
                to_visit += relatives[name]
    return families
