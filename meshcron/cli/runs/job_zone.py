"""Relates the times that a user types to the job's time zone, in which a run gets its logical date."""

from __future__ import annotations

from datetime import datetime, time

from meshcron.cli.base.failures import USAGE, Failure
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
    if typed and names_day(typed) and (mismatch := _other_day(screen, job, at)):
        screen.warning(f'{option} "{typed}" {mismatch}; --day takes the days of that zone')


def refuse_other_day(screen: Screen, job: Job, typed: str, at: str) -> None:
    """Raise Failure if the day of `--as-of` begins on another day in the job's zone, which the run would be for."""
    if mismatch := _other_day(screen, job, at):
        here, there = _both(screen, job, at)
        day = here.date()
        midnight = datetime.combine(day, time(), there.tzinfo).isoformat(timespec="minutes")
        raise Failure(f'--as-of "{typed}" {mismatch}. Try: --day {day}, or --as-of {midnight}', USAGE)


def _other_day(screen: Screen, job: Job, at: str) -> str:
    here, there = _both(screen, job, at)
    return f"is on {there:%F} in the job's time zone, {logical_zone(job)}" if here.date() != there.date() else ""


def _both(screen: Screen, job: Job, at: str) -> tuple[datetime, datetime]:
    at_us = read(at) or 0
    return local(at_us, "UTC" if screen.utc else ""), local(at_us, logical_zone(job))
