"""Decides which jobs cannot run after a machine is removed."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from meshcron.domain.model import HOST_TAG, has_tags, without_counts


class Machine(NamedTuple):
    """What a job can select a machine by."""

    name: str
    tags: Mapping[str, str]
    facts: Mapping[str, str]

    def matches(self, tags: Mapping[str, str] | None) -> bool:
        """Whether a job's tags select this machine. Its name is known even if it has not reported its attributes."""
        return has_tags(without_counts(tags), self.tags, {HOST_TAG: self.name, **self.facts})


def depends_on(
    tags: Mapping[str, str] | None, needs: Collection[str], leaving: Machine, staying: Iterable[Machine]
) -> bool:
    """Whether a job with these tags and `needs` cannot run without the machine that is leaving."""
    return leaving.name in needs or (leaving.matches(tags) and not any(machine.matches(tags) for machine in staying))
