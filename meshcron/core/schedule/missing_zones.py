"""Finds the stored jobs whose time zone this machine cannot read, although the leader that accepted them could."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.schedule.wall_clock import wall_clock
from meshcron.domain.job_zones import zone_of
from meshcron.domain.model import Job
from meshcron.domain.suspensions import keeps_definition, zone_cause
from meshcron.errors import InvalidSchedule


def read_zone(job: Job) -> str:
    """Load a job's time zone, and return its name. Raises InvalidSchedule."""
    zone = zone_of(job.schedule, job.timezone)
    wall_clock(zone)
    return zone


def zone_problem(job: Job) -> str:
    """Say why this machine cannot read a job's time zone; "" if it can."""
    try:
        read_zone(job)
    except InvalidSchedule as error:
        return zone_cause(error.why)
    return ""


def is_saved_without_schedule(old: Job, new: Job) -> bool:
    """Whether an edit only disables, pauses or acknowledges a job whose time zone this machine cannot read."""
    return keeps_definition(replace(old, disabled=True) if new.disabled else old, new) and bool(zone_problem(new))
