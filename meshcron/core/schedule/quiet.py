"""Decides whether a pause, a blackout window or a calendar suppresses a scheduled run.

The rules are evaluated when a run is due, so changes apply immediately. Suppressed runs are not caught up. Manual runs
are never suppressed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from msgspec import Struct

from meshcron.core.schedule.blackouts import blackout_end
from meshcron.core.schedule.calendars import holiday_end
from meshcron.domain import pauses
from meshcron.domain.constants import INDEFINITE_US
from meshcron.domain.job_zones import zone_of
from meshcron.domain.model import Job, Resource, ResourceKind
from meshcron.domain.pauses import Paused


class Quiet(Struct, frozen=True):
    """A period in which a job's scheduled runs are suppressed, and the skip reason to record."""

    reason: str
    until_wall_us: int
    """The end of the period, or INDEFINITE_US if it has no end."""
    pause: bool = True
    """True for a pause, during which runs wait. False for a blackout window or a calendar day of the job."""


class QuietSource(Protocol):
    """The pauses and calendars of a cluster: its `State`, or the copy that comes with a standalone job."""

    @property
    def pauses(self) -> tuple[tuple[int, int], ...]: ...
    @property
    def paused_parts(self) -> Mapping[str, Paused]: ...
    @property
    def resources(self) -> Mapping[tuple[ResourceKind, str], Resource]: ...


def quiet_of_job(source: QuietSource, job: Job, wall_us: int) -> Quiet | None:
    """Return the pause, blackout or calendar day that suppresses a job at `wall_us`, or None if the job may run."""
    pause = _of_cluster(source, wall_us) if source.pauses else None
    if pause is None and job.paused_until:
        pause = quiet_of_pause(pauses.of_job(job), wall_us)
    return pause or (excluded(source, job, wall_us) if job.blackout or job.skip else None)


def quiet_of_pause(part: Paused | None, wall_us: int) -> Quiet | None:
    """Return a pause as a period, if it covers `wall_us`."""
    return Quiet(part.words, part.until_wall_us or INDEFINITE_US) if part and part.covers(wall_us) else None


def excluded(source: QuietSource, job: Job, wall_us: int) -> Quiet | None:
    """Return the job's blackout window or calendar day that contains `wall_us`, or None."""
    zone = zone_of(job.schedule, job.timezone)
    if found := blackout_end(job.blackout, zone, wall_us):
        return Quiet(f"blackout {found[0]}", found[1], pause=False)
    for name in job.skip:
        calendar = source.resources.get(("calendar", name))
        if calendar and (day := holiday_end(calendar.body, zone, wall_us)):
            return Quiet(f"calendar {name}{f': {day[0]}' if day[0] else ''}", day[1], pause=False)
    return None


def _of_cluster(source: QuietSource, wall_us: int) -> Quiet | None:
    part = source.paused_parts.get("")
    for since_us, until_us in source.pauses:
        if since_us <= wall_us <= until_us:
            return Quiet("paused", until_us + 1)
        if not until_us and since_us <= wall_us:
            return quiet_of_pause(part, wall_us) if part else Quiet("paused", INDEFINITE_US)
    return None
