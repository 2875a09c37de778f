"""Decides from real_work.py when a job must be OK, and when nobody may be alerted (invariant 40). Each rule doubts a
job from the first moment at which the cluster may find a problem."""

from __future__ import annotations

from math import inf

from tests.simulation.real_work import ARMED_S, CLOCK_S, SLACK_S, after_counting, overlaps, periods_of


def is_healthy(work, now):
    """Whether a job never had a problem, or has succeeded on each machine since its last problem ended."""
    over = troubled_until(work, now)
    if over == -inf:
        return True
    return all(any(one.start > over and one.known <= now for one in work.on(unit, "success")) for unit in work.units())


def troubled_until(work, now):
    """The last moment at which the cluster may have found a problem; -inf = there was none."""
    ends = [work.disturbed + work.deadline + SLACK_S]
    ends += [work.settled_at(one) for one in work.processes if work.may_fail(one) or one.result == "killed"]
    ends += [troubled_until(parent, now) for parent in work.parents]
    if 0 < work.max_age < inf:
        return max(*ends, *(_too_old(work, unit, now) for unit in work.units()))
    times = work.possible_times(now)
    return max(*ends, *(rule(work, unit, times, now) for unit in work.units() for rule in (_too_late, _too_long)))


def _too_late(work, unit, times, now):
    """Return until when a job may be unhealthy because a tick had no success within its deadline."""
    done, over, was_done = work.on(unit, "success", "not needed"), -inf, True
    excluded = [*work.paused, *work.disabled, *work.blackouts, *periods_of(unit, work.around.pauses)]
    for earliest, latest in times:
        if overlaps(excluded, earliest, latest):
            continue
        due = _caught_up_by(work, earliest)
        last = due + work.deadline - 1
        is_in_time = now <= last and not _is_blacked_out(work, unit, earliest, now, last)
        is_done = is_in_time or any(due - CLOCK_S <= one.start and one.known <= last for one in done)
        if not is_done and not (was_done and _is_merely_long(work, unit, earliest, now)):
            over = max(over, max(latest, due) + work.deadline + SLACK_S, _order_returned_at(work, earliest))
        was_done = is_done
    return over


def _is_blacked_out(work, unit, tick, now, last):
    """Whether a tick has not started, and a blackout lasts beyond its deadline. It is reported as missed at once."""
    has_started = any(one.scheduled >= tick for one in work.commands(unit))
    return not has_started and any(tick < begin <= now and last < end for begin, end in work.blackouts)


def _caught_up_by(work, tick):
    """Return the tick whose run stands for `tick`: the last one that the only machine has slept through."""
    if work.job.catch_up == "latest" and not work.parents:
        for begin, end in periods_of("server", work.around.suspends):
            last = end // work.period * work.period
            if begin < tick < end < inf and not overlaps(work.blackouts, tick, last) and last < work.expires:
                return last
    return tick


def _is_merely_long(work, unit, tick, now):
    """Whether the run of a tick has started in time, has not failed, and keeps no other run from starting."""
    if work.job.concurrency != "allow" or work.parents:
        return False
    started = (one for one in work.commands(unit) if one.scheduled == tick and one.start < tick + SLACK_S)
    is_quiet = not overlaps(work.blackouts, tick, now)
    return is_quiet and any(one.result in ("", "success") and not work.absences(one) for one in started)


def _order_returned_at(work, tick):
    """Return when the last machine is back that may have left with the order of a tick, or the leader that has slept.

    Until then, the cluster cannot know that the run was missed. With `catch_up: latest`, a success of a job for any
    one machine replaces it.
    """
    is_replaced = work.job.catch_up == "latest" and work.units() == [""] and not work.parents
    absences = [] if is_replaced else work.around.absences
    ends = (end for name, begin, end in absences if name in work.machines and tick - ARMED_S <= begin <= tick)
    awake = (end for begin, end in periods_of("server", work.around.suspends) if begin < tick + work.deadline < end)
    return max((*ends, *awake), default=-inf) + SLACK_S


def _too_long(work, unit, times, now):
    """Return until when a job may be overdue because a run was open for two times and the grace period."""
    over = -inf
    for one in work.commands(unit):
        end = min(one.known, now)
        if work.max_age or end - one.start < work.deadline:
            continue
        counted = [at for at, latest in times if latest > one.start and not overlaps(work.blackouts, at, at)]
        counted = [at for at in counted if at != one.scheduled]
        earlier = (other for other in work.on(unit, "success") if other.known <= one.start)
        grace = work.grace(other.end - other.start for other in earlier if not work.absences(other))
        slept = periods_of(one.machine, work.around.suspends)
        if counted[1:] and after_counting(one.start, counted[1] - one.start + grace, slept) <= end:
            over = max(over, one.known)
    return over


def _too_old(work, unit, now):
    """Return the last time at which the newest reported success was older than `overdue_after`."""
    since, over = work.created, -inf
    for one in sorted(work.on(unit, "success"), key=lambda one: one.known):
        if one.known <= now:
            over = one.start - 1 if one.known > work.too_old_at(since - 1) else over
            since = max(since, one.end)
    return now if now > work.too_old_at(since - 1) else over


def may_be_paused(work, now):
    """Whether the operator has paused a job, one of its machines or a parent, or has stopped its parents."""
    is_held = overlaps(work.interruptions(""), now - SLACK_S, now)
    return is_held or any(may_be_paused(one, now) or one.expires <= now for one in work.parents)


def may_have_ended(work, unit, earliest, latest):
    """Whether anything has happened between two times that can end an overdue alert, or its acknowledgment."""
    if max([work.disturbed, work.enabled, *work.removed.values()]) >= earliest:
        return True
    unneeded = [one for parent in work.parents for one in parent.on("", "not needed")]
    processes = [one for one in work.processes if unit in ("", one.machine)]
    if any(one.end <= latest and earliest <= one.known for one in (*processes, *unneeded)):
        return True
    is_in_the_way = any(one.start < earliest and not one.result for one in work.commands(unit))
    return not is_in_the_way and any(earliest - SLACK_S <= one.start <= latest for one in processes)
