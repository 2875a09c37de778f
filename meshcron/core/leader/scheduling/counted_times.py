"""Finds the scheduled times of a job that count toward its being overdue."""

from __future__ import annotations

from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State, machine_tags
from meshcron.core.due_ticks import next_new_tick, next_tick
from meshcron.core.schedule.job_schedule import job_schedule
from meshcron.core.schedule.quiet import Quiet, quiet_of_job, quiet_of_pause
from meshcron.core.schedule.schedule import Schedule
from meshcron.domain.constants import INDEFINITE_US
from meshcron.domain.health import Health

EXCLUSIONS_MAX = 1000
"""The search for a job's times ends after this many pauses, blackouts and calendar days."""


class CountedTimes:
    """The times of one job, during one check."""

    def __init__(self, state: State, job: JobState, wall_us: int) -> None:
        self._state = state
        self._job = job
        self._wall_us = wall_us
        self._schedule: Schedule | None = None
        self._next: dict[int, int] = {}
        """The ticks that were found, by the time after which they come. Most machines of a job ask for the same."""
        self.searches = 0

    def counted(self, health: Health, after_us: int, count: int, *, past_pauses_count: bool = False) -> int:
        """Return the `count`-th time that counts after `after_us`, or INDEFINITE_US. A pause starts the count again.

        A time in the future may be earlier than that, because exclusions are evaluated only when they have passed.
        """
        left, (first, last) = count, health.excluded
        for _ in range(EXCLUSIONS_MAX):
            tick = min(
                self._tick_after(after_us),
                *(trigger_us for trigger_us in (*health.triggers, INDEFINITE_US) if trigger_us > after_us),
            )
            if tick > self._wall_us:
                return tick
            if first <= tick <= last:
                after_us = last
                continue
            quiet = self._quiet(health, tick)
            if quiet and quiet.until_wall_us > self._wall_us:  # it may be lifted early: the leader then queues the job
                return quiet.until_wall_us
            if quiet and not (quiet.pause and past_pauses_count):
                after_us, left = max(tick, quiet.until_wall_us - 1), count if quiet.pause else left
            elif left == 1:
                return tick
            else:
                after_us, left = tick, left - 1
        return INDEFINITE_US

    def _tick_after(self, after_us: int) -> int:
        if after_us not in self._next:
            job, counting = self._job, self._state.health.counting
            self._schedule = self._schedule or job_schedule(job.job, job.created_wall_us)
            tick = next_tick(self._schedule, job.job, after_us)
            if counting and 0 < tick <= counting.repeated_wall_us:  # the job may have run at this time before the step
                tick = next_new_tick(self._schedule, job.job, after_us, job.decided, counting.wall_us)
            self._next[after_us] = tick or INDEFINITE_US
            self.searches += 1
        return self._next[after_us]

    def _quiet(self, health: Health, tick: int) -> Quiet | None:
        """Return what suppresses a time. A machine that is cut off has not recorded its skipped standalone runs yet."""
        state = self._state
        quiet = quiet_of_job(state, self._job.job, tick)
        member = state.member_of(health.node_id) if quiet is None and self._job.job.standalone else None
        if member is None:
            return quiet
        holder, tags = state.holders.get(health.uid, member.number), machine_tags(state, member.number)
        pauses = (
            holder.paused if holder else None,
            *(part for part in state.paused_parts.values() if part.selects(*tags)),
        )
        return next(filter(None, (quiet_of_pause(pause, tick) for pause in pauses)), None)
