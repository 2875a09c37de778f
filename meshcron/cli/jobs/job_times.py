"""The time zone of a job that a user types, and the times that are read in it."""

from __future__ import annotations

import os
from collections.abc import Mapping

from meshcron import config_loader
from meshcron.cli.base import times
from meshcron.cli.base.screen import Screen
from meshcron.cli.jobs.job_options import named_zone
from meshcron.cli.jobs.jobs import Job
from meshcron.cli.jobs.typed_schedule import needs_zone, with_exact_time
from meshcron.core.schedule.schedule import parse
from meshcron.domain.job_fields import ALL_FIELDS
from meshcron.domain.job_zones import zone_of
from meshcron.errors import MeshcronError

ZONE_VARIABLE = "MESHCRON_JOB_TIMEZONE"

LIMITS = ("starts_at", "expires_at")

ZONED_KEYS = frozenset({"blackout", "skip", *LIMITS})
"""The fields besides the schedule that are read in the job's time zone."""


def default_zone(screen: Screen, job: Job, replaced: Job | None = None) -> Job:
    """The field `timezone` for a job that names no zone: that of the job it replaces, or else the configured one.

    It is empty if the local zone is UTC. Raises Failure if the job needs the local zone, and that has no name.
    """
    if "timezone" in job or "TZ=" in job["schedule"]:
        return {}
    zone = zone_after(replaced, job) if replaced else _configured_zone(os.environ)
    if zone == "local" and screen.utc:
        return {}
    if zone == "local":
        is_needed = needs_zone(job["schedule"]) or not ZONED_KEYS.isdisjoint(job)
        zone = named_zone(zone, os.environ) if is_needed else times.local_zone(os.environ)
        zone = "" if zone in times.UTC_NAMES else zone
    return {"timezone": zone} if zone else {}


def _configured_zone(environment: Mapping[str, str]) -> str:
    variables = {name: value for name, value in environment.items() if name in {"MESHCRON_CONFIG", ZONE_VARIABLE}}
    try:
        return config_loader.load({}, variables, config_loader.config_files({}, variables)).job_timezone
    except MeshcronError:  # only the agent's user may be able to read it; the output names the zone anyway
        return config_loader.load({}, variables, []).job_timezone


def zone_after(stored: Job, changes: Job) -> str:
    """The time zone for new times: the one that is set or cleared with them, else the job's. "" if there is none."""
    if "timezone" in changes:
        return changes["timezone"] or ""
    has_prefix = "TZ=" in stored["schedule"] and "TZ=" not in changes.get("schedule", "")
    return zone_of(stored["schedule"], "") if has_prefix else str(stored["timezone"])


def exact_times(screen: Screen, given: Job, timezone: str) -> Job:
    """The given schedule and limits as the API takes them. `@at 22:00` and `2030-01-31` are in the job's zone.

    Raises Failure for an invalid time, and InvalidSchedule for an invalid time zone.
    """
    exact = {"schedule": with_exact_time(screen, given["schedule"], timezone)} if "schedule" in given else {}
    for key in filter(given.get, LIMITS):
        zone = parse("@manually", timezone=zone_of(given.get("schedule", ""), timezone)).timezone
        option, is_end = ALL_FIELDS[key].flags[0], key == "expires_at"
        exact[key] = times.instant(option, given[key], screen.now_us, ahead=True, zone=zone, is_end=is_end)
    return exact
