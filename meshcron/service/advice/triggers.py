"""Advice on jobs that run more often than their author expects."""

from __future__ import annotations

from collections.abc import Iterator

from meshcron.domain.model import Job
from meshcron.domain.year_field import year_warning
from meshcron.formats.api_constants import MANUALLY
from meshcron.service.advice.remedies import Advice


def year_field(job: Job) -> Iterator[Advice]:
    """A warning if the schedule has the six fields of AWS."""
    if text := year_warning(job.schedule):
        yield Advice("schedule", text)


def scheduled_child(job: Job, *, is_schedule_given: bool) -> Iterator[Advice]:
    """A warning if a job gets parents and keeps a recurring schedule. A request that gives both gets only a hint."""
    if {MANUALLY, "@at"}.isdisjoint(job.schedule.lower().split()):
        parents = "parents" if job.has_several_parents else "parent"
        text = f'"{job.name}" runs after its {parents}, and also on its own schedule ({job.schedule})'
        yield Advice("schedule", text, ({"schedule": MANUALLY},), "hint" if is_schedule_given else "warning")
