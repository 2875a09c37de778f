"""Advice on the times of a job: its start deadline, `overdue_after` and blackouts."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise

from msgspec.structs import replace

from meshcron.domain.constants import DAY_US, DEFAULT_START_DEADLINE_US, HOUR_US
from meshcron.domain.health import has_age_limit
from meshcron.domain.model import Job, has_tags, lowest_count, without_counts
from meshcron.domain.notices import is_sometimes_offline
from meshcron.service.advice.machines import listed
from meshcron.service.advice.remedies import Advice, Edit
from meshcron.service.cluster_views import MemberView
from meshcron.service.health.holds import BLACKED_OUT
from meshcron.service.sources import ScheduleSource
from meshcron.text.durations import short, typed_format

GAPS = 7
"""How many gaps between runs determine an interval. Their median ignores weekends and daylight saving time."""

LONGEST_OF_GAPS = 32
"""How many gaps are searched for the longest. A daily job has all gaps of a month among them."""

GAP_PROBE_US = 5 * HOUR_US
"""The step in which the rest of a week is probed for a longer gap."""

WEEK_DAYS = 7

DEADLINE_US_MAX = 366 * DAY_US
"""The longest deadline that the API accepts."""


def sleeping_machines(
    job: Job, members: Sequence[MemberView], schedules: ScheduleSource, *, proposes_overdue: bool
) -> Iterator[Advice]:
    """At most one message for a job that may miss runs while a machine sleeps."""
    if job.disabled or job.is_monitor or job.wake:
        return
    required, affected = _sleepers(job, members)
    days = _overdue_days(job, schedules) if affected and proposes_overdue else 0
    overdue: Edit = {"overdue_after": f"{days}d"}
    effect = f"only after {days} days without a success"
    if required and (deadline_us := _better_deadline_us(job, schedules)):
        run = "A run that is due while the machine is off or asleep, and" if job.standalone else "A run that"
        text = (
            f"{_depends(job, required)}. {run} cannot start within {typed_format(DEFAULT_START_DEADLINE_US)} "
            "(the default start deadline) is skipped"
        )
        edit: Edit = {"start_deadline": typed_format(deadline_us)}
        if days:
            remedy = (edit | overdue, f"(to be notified {effect})")
            yield Advice("schedule", f"{text}, and reported as missed", remedy)
        else:
            yield Advice("schedule", text, (edit,))
    elif days:
        remedy = (overdue, f"(to be notified of missed runs {effect})")
        yield Advice("schedule", _depends(job, affected), remedy, "hint")


def _sleepers(job: Job, members: Sequence[MemberView]) -> tuple[set[str], set[str]]:
    """The sometimes offline machines without which a job cannot run, and those without which it misses a run."""
    sleepers = {member.name for member in members if is_sometimes_offline(member.facts)}
    if not sleepers:
        return set(), set()
    wanted = without_counts(job.tags)
    targets = {member.name for member in members if has_tags(wanted, member.tags, member.facts)}
    required = sleepers.intersection(job.needs) | (targets if targets <= sleepers else set())
    is_for_each = not (lowest_count(job.tags) or job.container or job.on_parent)
    return required, required | (targets & sleepers if is_for_each else set())


def _depends(job: Job, machines: set[str]) -> str:
    verb = "is" if len(machines) == 1 else "are"
    return f'"{job.name}" depends on {listed(sorted(machines))}, which {verb} sometimes offline'


def _better_deadline_us(job: Job, schedules: ScheduleSource) -> int:
    """The job's interval, if only the default deadline keeps it from catching up until its next run; otherwise 0."""
    if job.catch_up == "skip" or job.start_deadline_us != DEFAULT_START_DEADLINE_US:
        return 0
    gaps_us = _gaps_us(job, schedules, GAPS)
    interval_us = gaps_us[len(gaps_us) // 2] if gaps_us else 0
    return min(interval_us, DEADLINE_US_MAX) if interval_us > DEFAULT_START_DEADLINE_US else 0


def _overdue_days(job: Job, schedules: ScheduleSource) -> int:
    """A value of `overdue_after` for a job whose machine sleeps; 0 if it has one, or does not repeat.

    It is a week, or two gaps of the schedule, because a late run can succeed at the end of the second.
    """
    if job.overdue_after_us or not (gaps_us := _gaps_us(job, schedules, LONGEST_OF_GAPS)):
        return 0
    days = max(WEEK_DAYS, 2 * (round(gaps_us[-1] / DAY_US) + WEEK_DAYS * max(0, job.weeks - 1)))
    return days if days * DAY_US <= DEADLINE_US_MAX else 0


def _gaps_us(job: Job, schedules: ScheduleSource, count: int) -> list[int]:
    """The times between the next ticks, shortest first. Empty if the schedule does not repeat."""
    found = schedules.explain(job.schedule, job.timezone, job.seed, count + 1, crontab_days=job.crontab_days)
    return sorted(after - before for before, after in pairwise(found.next_wall_us))


def blacked_out(job: Job, schedules: ScheduleSource) -> list[Advice]:
    """A warning if a job never runs on its schedule because of its blackouts."""
    if not (job.blackout and schedules.is_blacked_out(replace(job, disabled=False) if job.disabled else job)):
        return []
    return [Advice("blackout", f'"{job.name}" cannot run: {BLACKED_OUT}. Change the schedule or the blackouts')]


def overdue_too_soon(job: Job, schedules: ScheduleSource, *, is_brief: bool = False) -> list[str]:
    """A warning if a job reaches its `overdue_after` between two successful runs. Parents may start a job any time.

    With `is_brief`, only the next few runs count, which is quick enough for thousands of jobs.
    """
    count = GAPS if is_brief else LONGEST_OF_GAPS
    gap_us = _longest_gap_us(job, schedules, count) if has_age_limit(job) and not job.parent_jobs else 0
    if not 0 < job.overdue_after_us <= gap_us:
        return []
    limit, gap = typed_format(job.overdue_after_us), short(gap_us)
    effect = "the job will be reported as overdue even if every run succeeds"
    return [f"overdue_after is {limit}, but the schedule has a gap of at least {gap}, so {effect}. Use a longer time"]


def _longest_gap_us(job: Job, schedules: ScheduleSource, count: int) -> int:
    """A lower bound of the longest time between two runs. Probes find the nights and weekends of a frequent job."""
    ticks = schedules.coming_of(job, count)
    gaps_us = [after - before for before, after in pairwise(ticks)]
    if len(ticks) == LONGEST_OF_GAPS:
        for at_us in range(ticks[-1], ticks[0] + 8 * DAY_US, GAP_PROBE_US):
            following = schedules.coming_of(replace(job, starts_at_wall_us=at_us), 1)
            gaps_us += [tick - at_us for tick in following]
    return max(gaps_us, default=0)
