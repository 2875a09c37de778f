"""Reads the time in a schedule that runs once, and keeps a job's days when its time zone changes."""

from __future__ import annotations

import re
import struct
from contextlib import suppress
from datetime import UTC, tzinfo

from meshcron.domain.constants import DAY_US, SECOND_US
from meshcron.domain.job_zones import zone_of
from meshcron.domain.model import Job
from meshcron.domain.moments import moment_of
from meshcron.errors import InvalidRequest
from meshcron.service.schema import fields
from meshcron.text.times import RFC3339, day_of, instant_of, instant_us
from meshcron.zones import ZoneInfo, ZoneInfoNotFoundError

_ONCE = re.compile(r"\s*((?:CRON_)?TZ=\S*\s+)?@(at|after)\s+(.*)", re.IGNORECASE)
_GRACE = re.compile(
    r"P(?:(\d{1,9})Y)?(?:(\d{1,9})M)?(?:(\d{1,9})D)?(?:T(?:(\d{1,9})H)?(?:(\d{1,9})M)?(?:(\d{1,9}(?:\.\d+)?)S)?)?"
)
_GRACE_UNITS_US = (365 * DAY_US, 30 * DAY_US, DAY_US, 3600 * SECOND_US, 60 * SECOND_US, SECOND_US)
"""The units of an ISO 8601 duration, with Dkron's lengths of a year and a month."""


def zone(schedule: str, timezone: str) -> tzinfo:
    """The time zone of a job. UTC stands for an unknown or damaged one, which the check of the schedule refuses."""
    try:
        return ZoneInfo(zone_of(schedule, timezone))
    except ValueError, OSError, ZoneInfoNotFoundError, struct.error:
        return UTC


def exact_schedule(schedule: str, timezone: str) -> tuple[str, int]:
    """A schedule as it is stored, and the start deadline that it names, or 0. Raises InvalidRequest.

    The time of `@at` becomes RFC 3339. Dkron's `@after TIME <DURATION` becomes `@at` with a deadline.
    """
    if not (once := _ONCE.fullmatch(schedule)):
        return schedule, 0
    at, deadline_us = once[3].strip(), 0
    if once[2].lower() == "after":
        at, _, grace = (part.strip() for part in at.partition("<"))
        deadline_us = _grace_us(grace)
    elif RFC3339.fullmatch(at):
        return schedule, 0
    if not RFC3339.fullmatch(at):
        job_zone = zone(schedule, timezone)
        with suppress(ValueError):  # the check of the schedule reports it, with its column
            at = moment_of(instant_us(at, job_zone) // SECOND_US, job_zone).isoformat()
    return f"{once[1] or ''}@at {at}", deadline_us


def _grace_us(text: str) -> int:
    if not (grace := _GRACE.fullmatch(text)):
        remedy = "write an ISO 8601 duration, as in @after 2030-01-31T09:00:00Z <PT30M"
        raise InvalidRequest("schedule", "has no valid grace period", remedy)
    length_us = sum(float(count) * unit_us for count, unit_us in zip(grace.groups(0), _GRACE_UNITS_US, strict=True))
    return fields.deadline(length_us / SECOND_US, "schedule")


def same_days(stored: Job, edited: Job) -> dict[str, int]:
    """The limits that keep the first and last day of a job in the time zone of its edit. A time of day stays."""
    old_zone, new_zone = zone(stored.schedule, stored.timezone), zone(edited.schedule, edited.timezone)
    return {
        limit: instant_of(day, new_zone, is_end=is_end)
        for limit, is_end in (("starts_at_wall_us", False), ("expires_at_wall_us", True))
        if (day := day_of(getattr(stored, limit), old_zone, is_end=is_end))
    }
