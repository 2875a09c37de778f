"""Finds out whether the previous run has outlasted the due time of a run that `forbid` has queued instead of skipped.

A machine that was out of contact may have a result to report, so its open executions prove no overlap.
"""

from __future__ import annotations

from meshcron.core.catalog.state import policy
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.clocks import ClusterClock
from meshcron.core.leader.placement.availability import Availability
from meshcron.core.leader.placement.overlap import is_known_overlap, precedes, preceding
from meshcron.domain.model import Execution, Instant, Job
from meshcron.formats.pending import WaitingRun


def is_in_doubt(job: Job, run: WaitingRun) -> bool:
    """Whether a queued run is skipped if it turns out to have overlapped the previous one."""
    return job.concurrency == "forbid" and run.kind == "queued" and not policy.is_for_past(run)


class Doubts:
    """The evidence about overlaps, during one leader term."""

    def __init__(self, state: State, clock: ClusterClock, availability: Availability) -> None:
        self._state = state
        self._clock = clock
        self._availability = availability
        self._outlasted: set[str] = set()
        """The keys of the runs that were due during an execution that has ended since, or before its retry."""

    def on_record(self, execution: Execution) -> None:
        """Note which runs were due before the end of an execution, if this is its result."""
        state = self._state.jobs.get(execution.uid)
        if state is None or not execution.status.final or not execution.start_by_cluster_us:
            return
        ended_us = execution.finished_wall_us - self._clock.offset_us
        is_continuing = execution.run_id in self._state.retrying_runs
        for run in self._state.waiting_for(state.uid) if state.job.concurrency == "forbid" else ():
            due_us = self._due_us(run)
            if is_in_doubt(state.job, run) and precedes(execution, due_us) and (is_continuing or ended_us > due_us):
                self._outlasted.add(run.key)

    def forget(self, key: str) -> None:
        self._outlasted.discard(key)

    def is_known_overlap(self, state: JobState, run: WaitingRun, now: Instant) -> bool:
        """Whether a run that a parent or a boot has just triggered certainly overlaps another."""
        return is_known_overlap(self._state, state, self._due_us(run), self._availability, now)

    def has_overlapped(self, state: JobState, run: WaitingRun, now: Instant) -> bool:
        """Whether the previous run turns out to have outlasted the due time of a queued run."""
        if run.key in self._outlasted:
            return is_in_doubt(state.job, run)
        return any(self._availability.is_unfinished(execution, now) for execution in self.unreported(state, run))

    def unreported(self, state: JobState, run: WaitingRun) -> list[Execution]:
        """Return the open executions that decide whether a queued run is skipped."""
        return preceding(self._state, state, self._due_us(run)) if is_in_doubt(state.job, run) else []

    def is_about_to_end(self, state: JobState, run: WaitingRun, now: Instant) -> bool:
        """Whether the doubt about a run ends within seconds, because a machine that can end it is online."""
        return any(
            self._availability.is_in_contact(execution.node_id, now) for execution in self.unreported(state, run)
        )

    def _due_us(self, run: WaitingRun) -> int:
        return run.due_cluster_us or run.scheduled_wall_us - self._clock.offset_us
