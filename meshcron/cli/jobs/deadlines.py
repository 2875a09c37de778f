"""Finds the jobs whose start deadline is too short for a machine that is sometimes offline."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import Any

from meshcron.cli.base.screen import listed
from meshcron.cli.jobs.jobs import LEFT, Job, is_monitor
from meshcron.cli.jobs.typed_schedule import parse_job
from meshcron.domain.constants import DAY_US, DEFAULT_START_DEADLINE_US
from meshcron.domain.model import has_tags, without_counts
from meshcron.domain.notices import is_sometimes_offline
from meshcron.errors import InvalidSchedule
from meshcron.text import durations

GAPS = 7
"""How many gaps between runs determine an interval. Their median ignores weekends and daylight saving time."""

DEADLINE_US_MAX = 366 * DAY_US
"""The longest deadline that the API accepts."""


def better_deadline_us(job: Job, now_us: int) -> int:
    """The job's interval, if only the default deadline keeps it from catching up until its next run; otherwise 0."""
    if job["disabled"] or is_monitor(job) or job.get("wake") or job.get("catch_up") == "skip":
        return 0
    if durations.microseconds(job.get("start_deadline", "")) != DEFAULT_START_DEADLINE_US:
        return 0
    interval_us = _interval_us(job, now_us)
    return min(interval_us, DEADLINE_US_MAX) if interval_us > DEFAULT_START_DEADLINE_US else 0


def _interval_us(job: Job, now_us: int) -> int:
    """The usual time between two runs; 0 if the schedule does not repeat."""
    try:
        schedule = parse_job(job)
    except InvalidSchedule:  # a newer agent may support more syntax
        return 0
    gaps_us: list[int] = []
    tick = schedule.next_after(now_us)
    while tick is not None and len(gaps_us) < GAPS and (following := schedule.next_after(tick)) is not None:
        gaps_us.append(following - tick)
        tick = following
    return sorted(gaps_us)[len(gaps_us) // 2] if gaps_us else 0


def short_deadline(job: Job, members: Sequence[Mapping[str, Any]], now_us: int) -> tuple[str, str] | None:
    """A warning and its remedy, if the job cannot run without a machine that may be offline past the deadline."""
    present = [one for one in members if one["Status"] != LEFT]
    sleepers = {one["Name"] for one in present if is_sometimes_offline(one["facts"])}
    if not sleepers:
        return None
    wanted = without_counts(job["tags"])
    targets = {one["Name"] for one in present if has_tags(wanted, one["Tags"], one["facts"])}
    required = sleepers.intersection(job.get("needs") or ()) | (targets if targets <= sleepers else set())
    if not required or not (deadline_us := better_deadline_us(job, now_us)):
        return None
    run = "A run that is due while the machine is off or asleep, and" if job.get("standalone") else "A run that"
    message = (
        f'"{job["name"]}" depends on {listed(sorted(required))}, which {"is" if len(required) == 1 else "are"} '
        f"sometimes offline. {run} cannot start within {durations.typed_format(DEFAULT_START_DEADLINE_US)} "
        "(the default start deadline) is skipped"
    )
    return message, f"meshcron set {shlex.quote(job['name'])} --start-deadline {durations.typed_format(deadline_us)}"
