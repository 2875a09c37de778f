"""The rules that keep a job from repeating scheduled times after the wall clock has jumped (DESIGN.md, "Clocks").

A job's cursor follows the clock in both directions, so it cannot tell which times have had their turn. `Decided` can.
These are pure functions of wall times: they need no log, no leader and no schedule.
"""

from __future__ import annotations

from itertools import pairwise

from msgspec import Struct

from meshcron.domain.constants import MINUTE_US, SECOND_US

RANGES_MAX = 8
"""The maximum number of past ranges that a job remembers. Beyond that, the two closest ranges are merged."""

REPEAT_US = 5 * MINUTE_US + 10 * SECOND_US
"""A real-time job repeats nothing after a step back of less than five minutes. The margin is for armed ticks."""

Range = tuple[int, int]
"""A first and a last wall time, both included."""


class Decided(Struct, frozen=True, omit_defaults=True):
    """The wall times at which a job was started, or was skipped on time.

    The newest range ends at the job's cursor, so an ordinary tick changes nothing here. The gaps between the ranges are
    times that were missed, because the clock jumped over them or nobody was there to schedule them.
    """

    ranges: tuple[Range, ...] = ()
    """The earlier ranges, sorted and disjoint. After a step back, some of them are ahead of the cursor."""
    since_wall_us: int | None = None
    """The start of the newest range; None = the creation of the job. After the cursor if that range is empty."""
    existed_cluster_us: int = 0
    """A cluster time at which the job existed. It is set when the clock first steps back to before the creation."""


def turn_limit_us(start_deadline_us: int) -> int:
    """Return how long after its scheduled time a late run stops waiting for earlier ones, so that it is not missed."""
    return start_deadline_us - min(MINUTE_US, start_deadline_us // 2)


def with_range(ranges: tuple[Range, ...], new: Range, cursor_wall_us: int) -> tuple[Range, ...]:
    """Return `ranges` with the range `new`, which may be empty. No time is ever forgotten.

    If there are too many ranges, the smallest gap is closed, but not the one in which the job continues.
    """
    merged: list[Range] = []
    for first, last in sorted((*ranges, new) if new[0] <= new[1] else ranges):
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = merged[-1][0], max(last, merged[-1][1])
        else:
            merged.append((first, last))
    if len(merged) > RANGES_MAX:
        gaps = [(left[1] <= cursor_wall_us < right[0], right[0] - left[1]) for left, right in pairwise(merged)]
        at = gaps.index(min(gaps))
        merged[at : at + 2] = [(merged[at][0], merged[at + 1][1])]
    return tuple(merged)


def repeated_until(ranges: tuple[Range, ...], tick: int, *, is_fixed: bool, landed_wall_us: int) -> int:
    """Return the time up to which a job passes over its ticks, because `tick` was decided before. 0 = it may run.

    A fixed-time job never repeats a tick. A real-time job does when the clock reaches the tick again, unless it landed
    only a few minutes before the end of the range. `landed_wall_us` is the time to which the clock last jumped.
    """
    for first, last in ranges:
        if first <= tick <= last:
            if is_fixed or last <= landed_wall_us + REPEAT_US:
                return last
            return landed_wall_us if tick <= landed_wall_us else 0
    return 0


def overtaken_until(ranges: tuple[Range, ...], tick: int, wall_us: int) -> int:
    """Return the time up to which a job passes over its ticks, because it has been past `tick` before. 0 = it has not.

    This is the case when a clock that was in the past is corrected. The ticks in between were not missed: they precede
    the job, or it has dealt with them. Ranges that the clock has not reached do not count, because they may stem from a
    clock that was ahead.
    """
    return max((first - 1 for first, _ in ranges if tick < first <= wall_us), default=0)


def existed_since(decided: Decided, created_wall_us: int, offset_us: int) -> int:
    """Return the wall time before which nothing is caught up, because the job did not exist.

    If the clock was ahead at the job's creation, that time has not come yet. Cluster time then tells the job's age.
    `offset_us` is wall time minus cluster time.
    """
    return min(created_wall_us, decided.existed_cluster_us + offset_us) if decided.existed_cluster_us else 0
