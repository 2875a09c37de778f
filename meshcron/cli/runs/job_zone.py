"""Relates the times that a user types to the job's time zone, in which a run gets its logical date."""

from __future__ import annotations

from datetime import datetime

from meshcron.cli.base.screen import Screen
from meshcron.cli.base.times import local, names_day, read
from meshcron.cli.jobs.jobs import Job, zone


def logical_zone(job: Job) -> str:
    """The zone of a job's logical dates. It also has one if its schedule needs none."""
    return zone(job) or job.get("timezone") or "UTC"


def zone_note(screen: Screen, job: Job, at: str) -> str:
    """A sentence with an instant in the job's zone; "" if the terminal shows the same time."""
    here, there = _both(screen, job, at)
    if here.utcoffset() == there.utcoffset():
        return ""
    return f"The job's time zone is {logical_zone(job)}, where {here:%F %T} is {there:%F %T}."


def warn_of_other_day(screen: Screen, job: Job, option: str, typed: str | None, at: str) -> None:
    """Warn if a user has typed a day, and that instant is on another day in the job's zone."""
    here, there = _both(screen, job, at)
    if typed and names_day(typed) and here.date() != there.date():
        where = f"{there:%F} in the job's time zone, {logical_zone(job)}"
        screen.warning(f'{option} "{typed}" is on {where}; --day takes the days of that zone')


def _both(screen: Screen, job: Job, at: str) -> tuple[datetime, datetime]:
    at_us = read(at) or 0
    return local(at_us, "UTC" if screen.utc else ""), local(at_us, logical_zone(job))
