"""Decides whether the blackout windows of a job cover all of its scheduled times.

No search through an endless schedule could prove that: `0 3 29 2 *` leaves `Mon-Sat` once in 28 years. So the times of
the week at which it can fire are compared with the windows that repeat. If in doubt, the answer is no.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import lru_cache
from itertools import pairwise
from math import gcd

from meshcron.core.schedule.blackouts import blackout_end, read_window
from meshcron.core.schedule.cron import read_fields
from meshcron.core.schedule.job_schedule import WEEK_DAYS, job_schedule
from meshcron.core.schedule.schedule import CronSchedule, EverySchedule, Schedule, parse
from meshcron.core.schedule.wall_clock import DAY_S, wall_clock
from meshcron.domain.constants import SECOND_US
from meshcron.domain.job_zones import zone_of
from meshcron.domain.model import Job

WEEK_S = WEEK_DAYS * DAY_S

LOOKS_MAX = 100
"""Through how many windows a schedule that ends is followed. Each takes about 0.1 ms."""

DEFINITIONS_MAX = 10_000

OFFSET_WEEKS = range(0, 53, 2)
"""The weeks of a year in which the UTC offsets of a time zone are sampled."""


def is_blacked_out(job: Job, created_us: int, next_us: int) -> bool:
    """Whether a job has a next tick, at `next_us`, but its blackouts let nothing except a user start it."""
    has_other_triggers = job.parent_jobs or job.runs_at_boot
    if (
        not next_us
        or has_other_triggers
        or not blackout_end(job.blackout, zone_of(job.schedule, job.timezone), next_us)
    ):
        return False
    definition = Job(
        name=job.seed if job.jitter or any(mark in job.schedule for mark in "Hh~") else "",
        schedule=job.schedule,
        timezone=job.timezone,
        crontab_days=job.crontab_days,
        weeks=job.weeks,
        jitter=job.jitter,
        starts_at_wall_us=job.starts_at_wall_us,
        expires_at_wall_us=job.expires_at_wall_us,
        blackout=job.blackout,
    )
    depends_on_creation = job.expires_at_wall_us or "@every" in job.schedule.lower()
    return _is_covered(definition, created_us if depends_on_creation else 0)


@lru_cache(maxsize=DEFINITIONS_MAX)
def _is_covered(job: Job, created_us: int) -> bool:
    plain = parse(
        job.schedule, timezone=job.timezone, name=job.seed, anchor_us=created_us, crontab_days=job.crontab_days
    )
    if plain.kind == "at" or (job.expires_at_wall_us and _is_covered_until_expiry(job, created_us)):
        return True  # the only tick of `@at` is the next one
    delay_s = max(job.jitter // SECOND_US - 1, 0)
    gaps = list(_gaps(job.blackout))
    return not any(fires(begin - delay_s, end) for fires in map(_weekly_pattern, plain.parts) for begin, end in gaps)


def _is_covered_until_expiry(job: Job, created_us: int) -> bool:
    """Past ticks count too. Otherwise a job that has done its work would get a warning on its last weekend."""
    schedule, after_us = job_schedule(job, created_us), max(created_us, job.starts_at_wall_us - 1)
    for _ in range(LOOKS_MAX):
        tick = schedule.next_after(after_us)
        if tick is None or tick > job.expires_at_wall_us:
            return True
        if not (window := blackout_end(job.blackout, schedule.timezone, tick)):
            return False
        after_us = window[1] - 1
    return False


def _gaps(texts: tuple[str, ...]) -> Iterator[tuple[int, int]]:
    """The ranges of one week that no weekly window covers, in seconds of local time."""
    windows = [window for window in map(read_window, texts) if window.is_weekly]
    times = {0, DAY_S, *(window.begin for window in windows), *(window.end for window in windows)}
    days = range(WEEK_DAYS, 2 * WEEK_DAYS)  # any week but the first, before which no window can have begun
    for begin, end in pairwise(sorted({day * DAY_S + time for day in days for time in times})):
        if all(window.end_at(begin) is None for window in windows):
            yield begin, end


def _weekly_pattern(schedule: Schedule) -> Callable[[int, int], bool]:
    """A test of whether a schedule may fire, in any week, within a range of seconds of local time.

    A time that the clocks skip counts as it is written, although that one run starts at the end of the skipped hour.
    """
    if isinstance(schedule, EverySchedule):
        clock, anchor = wall_clock(schedule.timezone), schedule.anchor_us // SECOND_US
        offsets = {clock.offset(anchor + week * WEEK_S) for week in OFFSET_WEEKS}
        step = gcd(schedule.period_us // SECOND_US, WEEK_S)
        return lambda begin, end: any((anchor + offset - begin) % step < end - begin for offset in offsets)
    if isinstance(schedule, CronSchedule):
        second, minute, hour, day, _, weekday = schedule.expression.split()
        if weekday != "*" and (day == "*" or schedule.both_days):
            weekday = ",".join(str(value) for part in read_fields(schedule.expression).weekday for value in part.values)
        else:
            weekday = "*"
        weekly = parse(f"{second} {minute} {hour} * * {weekday}", timezone="UTC")
        return lambda begin, end: (weekly.next_after(begin * SECOND_US - 1) or 0) < end * SECOND_US
    return lambda _begin, _end: True
