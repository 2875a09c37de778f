"""Keeps one run for a scheduled time that moves, because its jitter is edited or its time zone gets new rules.

If the time moves into the past before it has run, its tick is *expedited*: it becomes the next whole second after the
cursor, although the schedule lacks that second. The leader and the machines of standalone jobs both use these rules.
"""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.due_ticks import DueTicks, next_new_tick, next_tick
from meshcron.core.schedule.job_schedule import job_schedule, logical_text
from meshcron.domain.constants import HOUR_US, SECOND_US
from meshcron.domain.job_zones import zone_of
from meshcron.domain.model import Job
from meshcron.domain.run_variables import logical_us, whole_second_us

Position = tuple[int, int]
"""A job's cursor and its next tick."""

ZONE_SHIFT_US = HOUR_US
"""By how much new rules usually move the times of a zone."""


def tick_logical_text(state: JobState, wall_us: int) -> str:
    """Return MESHCRON_LOGICAL_TIME for a job's run that is due at `wall_us`, which may be an expedited tick."""
    if wall_us == state.next_wall_us and state.may_be_expedited:
        wall_us = _plain_us(state.job, state.created_wall_us, wall_us) or wall_us
        return logical_text(replace(state.job, jitter=0), state.created_wall_us, wall_us)
    return logical_text(state.job, state.created_wall_us, wall_us)


def _expedited(cursor_us: int) -> Position:
    second_us = whole_second_us(cursor_us)
    return max(cursor_us, second_us + 1), second_us + SECOND_US


def _plain_us(job: Job, anchor_us: int, tick: int) -> int:
    """Return the scheduled time, without jitter, that a tick is for; 0 = none. No delay reaches the following time."""
    return job_schedule(replace(job, jitter=0), anchor_us).latest_before(tick, -1) or 0


# Edits


def position_with_jitter(old: JobState, job: Job, position: Position, wall_us: int, state: State) -> Position:
    """Correct the position of an edited job, so that its latest scheduled time runs once whatever its new delay."""
    cursor_us, tick = position
    plain_us = _plain_us(job, old.created_wall_us, tick) if job.jitter and tick else 0
    if plain_us and (_is_decided(old, plain_us, cursor_us) or _has_run(state, old, plain_us, cursor_us)):
        return cursor_us, next_new_tick(job_schedule(job, old.created_wall_us), job, tick, old.decided, wall_us)
    return _with_delayed_run(old, job, position)


def _is_decided(old: JobState, plain_us: int, cursor_us: int) -> bool:
    """Whether a job has had its tick for a scheduled time, or was disabled when that tick was due."""
    if plain_us > cursor_us or _plain_us(old.job, old.created_wall_us, plain_us) != plain_us:
        return False
    if old.job.disabled:
        return (job_schedule(old.job, old.created_wall_us).next_after(plain_us - 1) or 0) <= cursor_us
    return old.next_wall_us <= cursor_us or _plain_us(old.job, old.created_wall_us, old.next_wall_us) != plain_us


def _has_run(state: State, old: JobState, plain_us: int, cursor_us: int) -> bool:
    """Whether one of a job's newest runs is for a time that has passed. A disabled job has no tick that shows it."""
    times = [*map(logical_us, state.unfinished(old)), *(health.latest_wall_us for health in state.health.of(old.uid))]
    return plain_us <= cursor_us and plain_us in times


def _with_delayed_run(old: JobState, job: Job, position: Position) -> Position:
    """Return the position of an edited job, with an expedited tick if the edit has ended the delay of its next run."""
    cursor_us, anchor_us = position[0], old.created_wall_us
    if old.next_wall_us <= cursor_us or not (old.job.jitter or old.may_be_expedited):
        return position
    plain_us = _plain_us(old.job, anchor_us, old.next_wall_us)
    if _plain_us(job, anchor_us, cursor_us) != plain_us:  # it is still to come, or the new schedule lacks it
        return position
    delayed_us = next_tick(job_schedule(job, anchor_us), job, plain_us - 1)
    return _expedited(cursor_us) if 0 < delayed_us <= cursor_us else position


def repeats_run(state: JobState, last_run_wall_us: int) -> bool:
    """Whether a job's next tick is for the same scheduled time as its last run, which had a shorter delay.

    A machine can start a run of a standalone job before it receives the edit.
    """
    tick = state.next_wall_us
    is_close = tick - state.job.jitter <= last_run_wall_us < tick
    return is_close and _plain_us(state.job, state.created_wall_us, tick) <= last_run_wall_us


# Time zones


def position_after_zone_change(old: JobState, job: Job, position: Position) -> Position:
    """Correct the position of an edited job, so that it does not repeat a run that new zone rules have put later."""
    cursor_us, tick = position
    was_passed_over = 0 < tick < old.next_wall_us and tick <= old.cursor_wall_us + ZONE_SHIFT_US
    is_repeat = was_passed_over and job.timing == old.job.timing and zone_of(job.schedule, job.timezone) != "UTC"
    return (cursor_us, old.next_wall_us) if is_repeat else position


def position_in_zone(rules: DueTicks, state: JobState, wall_us: int) -> Position | None:
    """Return a job's new position if its next tick stems from other rules of its time zone; otherwise None.

    The old rules are gone, so the tick is taken to mean the nearest scheduled time. If in doubt, that is the earlier
    one, because choosing the later one could drop a run.
    """
    cursor_us, tick = state.cursor_wall_us, state.next_wall_us
    if tick <= cursor_us or state.may_be_expedited:
        return None
    schedule = rules.schedule_of(state)
    counts_from_ping = state.job.is_monitor and any(part.kind == "every" for part in schedule.parts)
    if schedule.timezone == "UTC" or counts_from_ping or (later := schedule.next_after(tick - 1)) == tick:
        return None
    earlier = schedule.latest_before(tick, tick - max(ZONE_SHIFT_US, later - tick) - 1 if later else -1)
    if earlier is None:
        return cursor_us + 1, rules.next_tick(state, tick)
    if earlier > max(cursor_us + 1, wall_us):
        return cursor_us + 1, rules.next_tick(state, earlier - 1)
    is_waiting = wall_us < tick and not state.job.is_monitor
    return _expedited(max(cursor_us + 1, wall_us)) if is_waiting else None
