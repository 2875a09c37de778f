"""Follows the schedules of standalone jobs without starting them, to know which reports are missing."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from meshcron.core.catalog.standalone.holders import unreported_tick
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.chunks import chunked
from meshcron.core.clocks import ClusterClock
from meshcron.core.due_ticks import RECENT_US, DueTicks, last_due, next_tick
from meshcron.core.leader.job_guard import JobGuard
from meshcron.core.schedule.quiet import quiet_of_job
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant
from meshcron.formats import entries
from meshcron.formats.entries import Entry, LocalTick

BEHIND_US = SECOND_US // 2
"""How far the cursor stays behind the clock, so that it does not compete with the starts, and follows their reports."""

JOBS_PER_CHECK = 100

HOLDERS_PER_ENTRY = 500
"""Applying a tick may change each holder of its job. That many take a few milliseconds."""

HEARING_US = 30 * SECOND_US
"""How long a leader that is new or has woken up waits for reports before it calls a machine silent."""


class StandaloneWatch:
    """Checks the jobs once a second. An entry that is proposed again before it is applied has no effect."""

    def __init__(self, state: State, clock: ClusterClock, rules: DueTicks, guard: JobGuard) -> None:
        self._guard = guard
        self._state = state
        self._clock = clock
        self._rules = rules

    def decide(self, now: Instant, led_us: int) -> Iterator[Entry]:
        """Yield the entries that are due. `led_us` is how long the leader has worked without a suspend."""
        state, cluster_us, wall_us = self._state, self._clock.cluster_us(now), self._clock.wall_us(now)
        jobs = (
            state.jobs[uid] for uid in state.holders.jobs.difference(self._guard.faults) if uid in state.holders.by_job
        )
        due = [job for job in jobs if 0 < job.next_wall_us <= wall_us - BEHIND_US and job.epoch == state.epoch]
        due.sort(key=lambda job: (job.next_wall_us, job.uid))
        for some in chunked(due[:JOBS_PER_CHECK], lambda job: len(state.holders.by_job[job.uid]), HOLDERS_PER_ENTRY):
            ticks = tuple(filter(None, (self._guard.attempt(self._tick, job, wall_us) for job in some)))
            yield entries.LocalTicks(cluster_us, now.wall_us, self._clock.offset_us, ticks)
        if led_us >= HEARING_US and (silent := tuple(islice(self._silent(wall_us), JOBS_PER_CHECK))):
            yield entries.HoldersSilent(cluster_us, silent)

    def _tick(self, job: JobState, wall_us: int) -> LocalTick:
        """Pass over a job's due ticks, up to the end of a pause or a blackout that they begin in."""
        first, until_us, schedule = job.next_wall_us, wall_us - BEHIND_US, self._rules.schedule_of(job)
        quiet = quiet_of_job(self._state, job.job, first)
        last, following = first, next_tick(schedule, job.job, first)
        if 0 < following <= until_us:
            last = last_due(job.job, schedule, first, min(until_us, quiet.until_wall_us - 1) if quiet else until_us)
            following = next_tick(schedule, job.job, last)
        is_late = wall_us - first > RECENT_US
        return LocalTick(job.uid, job.revision, job.epoch, first, last, following, quiet is not None, is_late)

    def _silent(self, wall_us: int) -> Iterator[tuple[int, int]]:
        for uid, holders in self._state.holders.by_job.items():
            if job := self._state.jobs.get(uid):
                before_us = wall_us - job.job.start_deadline_us - RECENT_US
                yield from (
                    (uid, holder.member)
                    for holder in holders.values()
                    if 0 < unreported_tick(job, holder) < before_us and not holder.is_silent
                )
