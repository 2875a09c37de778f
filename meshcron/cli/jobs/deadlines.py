"""Advises on the start deadline and on `overdue_after` for the jobs of a machine that is sometimes offline."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import Any

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.screen import Screen, listed
from meshcron.cli.jobs.jobs import LEFT, Job, is_monitor
from meshcron.cli.jobs.typed_schedule import parse_job
from meshcron.domain.constants import DAY_US, DEFAULT_START_DEADLINE_US
from meshcron.domain.model import has_tags, lowest_count, without_counts
from meshcron.domain.notices import is_sometimes_offline
from meshcron.errors import InvalidSchedule
from meshcron.formats.protocol import Change
from meshcron.text import durations

GAPS = 7
"""How many gaps between runs determine an interval. Their median ignores weekends and daylight saving time."""

LONGEST_OF_GAPS = 32
"""How many gaps are searched for the longest. A daily job has all gaps of a month among them."""

WEEK_DAYS = 7

DEADLINE_US_MAX = 366 * DAY_US
"""The longest deadline that the API accepts."""


def better_deadline_us(job: Job, now_us: int) -> int:
    """The job's interval, if only the default deadline keeps it from catching up until its next run; otherwise 0."""
    if job["disabled"] or is_monitor(job) or job.get("wake") or job.get("catch_up") == "skip":
        return 0
    if durations.microseconds(job.get("start_deadline", "")) != DEFAULT_START_DEADLINE_US:
        return 0
    gaps_us = _gaps_us(job, now_us, GAPS)
    interval_us = gaps_us[len(gaps_us) // 2] if gaps_us else 0
    return min(interval_us, DEADLINE_US_MAX) if interval_us > DEFAULT_START_DEADLINE_US else 0


def _gaps_us(job: Job, now_us: int, count: int) -> list[int]:
    """The times between the next runs, shortest first. Empty if the schedule does not repeat."""
    try:
        schedule = parse_job(job)
    except InvalidSchedule:  # a newer agent may support more syntax
        return []
    gaps_us: list[int] = []
    tick = schedule.next_after(now_us)
    while tick is not None and len(gaps_us) < count and (following := schedule.next_after(tick)) is not None:
        gaps_us.append(following - tick)
        tick = following
    return sorted(gaps_us)


def _sleepers(job: Job, members: Sequence[Mapping[str, Any]]) -> tuple[set[str], set[str]]:
    """The sometimes offline machines without which a job cannot run, and those without which it misses a run."""
    present = [one for one in members if one["Status"] != LEFT]
    sleepers = {one["Name"] for one in present if is_sometimes_offline(one["facts"])}
    if not sleepers:
        return set(), set()
    wanted = without_counts(job["tags"])
    targets = {one["Name"] for one in present if has_tags(wanted, one["Tags"], one["facts"])}
    required = sleepers.intersection(job.get("needs") or ()) | (targets if targets <= sleepers else set())
    is_for_each = not (lowest_count(job["tags"]) or job.get("container") or job.get("on_parent"))
    return required, required | (targets & sleepers if is_for_each else set())


def _depends(job: Job, machines: set[str]) -> str:
    verb = "is" if len(machines) == 1 else "are"
    return f'"{job["name"]}" depends on {listed(sorted(machines))}, which {verb} sometimes offline'


def short_deadline(job: Job, members: Sequence[Mapping[str, Any]], now_us: int) -> tuple[str, str] | None:
    """A warning and its remedy, if the job cannot run without a machine that may be offline past the deadline."""
    required, _ = _sleepers(job, members)
    if not required or not (deadline_us := better_deadline_us(job, now_us)):
        return None
    run = "A run that is due while the machine is off or asleep, and" if job.get("standalone") else "A run that"
    message = (
        f"{_depends(job, required)}. {run} cannot start within {durations.typed_format(DEFAULT_START_DEADLINE_US)} "
        "(the default start deadline) is skipped"
    )
    return message, f"meshcron set {shlex.quote(job['name'])} --start-deadline {durations.typed_format(deadline_us)}"


def overdue_days(job: Job, now_us: int) -> int:
    """A value of `overdue_after` for a job whose machine sleeps; 0 if it has one, or cannot miss a run through sleep.

    It is a week, or two gaps of the schedule, because a late run can succeed at the end of the second.
    """
    if job["disabled"] or is_monitor(job) or job.get("wake") or job.get("overdue_after") not in {None, "", "0s"}:
        return 0
    if not (gaps_us := _gaps_us(job, now_us, LONGEST_OF_GAPS)):
        return 0
    inactive_days = WEEK_DAYS * max(0, (job.get("weeks") or 1) - 1)
    days = max(WEEK_DAYS, 2 * (round(gaps_us[-1] / DAY_US) + inactive_days))
    return days if days * DAY_US <= DEADLINE_US_MAX else 0


def advise_on_sleep(client: Client, screen: Screen, job: Job, members: Sequence[Mapping[str, Any]], days: int) -> None:
    """Print one message for a job whose machine sleeps. `days` is the `overdue_after` to propose, or 0."""
    _, machines = _sleepers(job, members)
    if not (days and machines and client.get(url_path("")).get("mesh", {}).get("protocol", 0) >= Change.HEALTH):
        days = 0
    option, effect = f" --overdue-after {days}d", f"only after {days} days without a success"
    if found := short_deadline(job, members, screen.now_us):
        message, remedy = found
        proposal = f", and reported as missed. Try: {remedy}{option} (to be notified {effect})"
        screen.warning(message + (proposal if days else f". Try: {remedy}"))
    elif days:
        remedy = f"meshcron set {shlex.quote(job['name'])}{option}"
        screen.hint(f"{_depends(job, machines)}. To be notified of missed runs {effect}: {remedy}")
