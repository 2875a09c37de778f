"""Moves the stored next ticks that an earlier leader has computed with other rules of their time zones."""

from __future__ import annotations

from itertools import islice

from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.due_ticks import DueTicks
from meshcron.core.leader.job_guard import JobGuard
from meshcron.core.moved_ticks import position_in_zone
from meshcron.domain.job_zones import zone_of
from meshcron.formats.entries import Entry, Reseat

JOBS_PER_TURN = 20
"""Each takes up to 150 us, in a turn that may also schedule jobs."""


class ZoneChecks:
    """Checks each job at the start of a term. An agent reads the rules of a zone only once."""

    def __init__(self, state: State, rules: DueTicks, guard: JobGuard) -> None:
        self._state = state
        self._rules = rules
        self._guard = guard
        self.unchecked: dict[int, None] = {}
        """The uids of the jobs whose next tick must be checked before it is decided. The earliest comes first."""

    def lead(self) -> None:
        jobs = (job for job in self._state.jobs.values() if zone_of(job.job.schedule, job.job.timezone) != "UTC")
        self.unchecked = {uid: None for tick, uid in sorted((job.next_wall_us, job.uid) for job in jobs) if tick}

    def check_some(self, wall_us: int) -> list[tuple[set[int], Entry]]:
        """Return the entries that move some of the jobs, each with its uid. Call it after the ticks of a turn."""
        proposals: list[tuple[set[int], Entry]] = []
        for uid in list(islice(self.unchecked, JOBS_PER_TURN)):
            job = self._state.jobs.get(uid)
            if job and uid not in self._guard.faults and (moved := self._guard.attempt(self.check, job, wall_us)):
                proposals.append(({uid}, moved))
            self.unchecked.pop(uid, None)
        return proposals

    def check(self, job: JobState, wall_us: int) -> Reseat | None:
        """Return the entry that moves a job's next tick, or None if the schedule has that tick."""
        del self.unchecked[job.uid]
        position = position_in_zone(self._rules, job, wall_us)
        return Reseat(((job.uid, job.revision, job.epoch, *position),)) if position else None
