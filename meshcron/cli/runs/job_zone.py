"""Relates the times that a user types to the job's time zone, in which a run gets its logical date."""

from __future__ import annotations

from meshcron.cli.base.screen import Screen
from meshcron.cli.base.times import instant, local, read
from meshcron.cli.jobs.jobs import Job
from meshcron.domain.job_zones import zone_of


def logical_zone(job: Job) -> str:
    """The zone of a job's logical dates. It also has one if its schedule needs none."""
    return zone_of(job["schedule"], job.get("timezone", ""))


def instant_for(screen: Screen, job: Job, option: str, text: str) -> str:
    """The instant of a typed time. Raises Failure.

    A day is one of the job's zone. A time of day is in the terminal's zone, because users copy it from `history`.
    """
    zone = "" if ":" in text else logical_zone(job)
    return instant(option, text, screen.now_us, utc=screen.utc, zone=zone, is_end=option == "--until")


def zone_note(screen: Screen, job: Job, at: str) -> str:
    """A sentence with an instant in the job's zone; "" if the terminal shows the same time."""
    at_us = read(at) or 0
    here, there = local(at_us, "UTC" if screen.utc else ""), local(at_us, logical_zone(job))
    if here.utcoffset() == there.utcoffset():
        return ""
    return f"The job's time zone is {logical_zone(job)}, where {here:%F %T} is {there:%F %T}."
