"""Looks at each waiting run when its obstacle may be gone, and collects the decisions about it (decisions.py).

All runs share one queue, so a free lock goes to the run that was due first.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from meshcron.core.catalog.state import policy
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.leader.job_guard import JobGuard
from meshcron.core.leader.waiting.decisions import Decision, Decisions
from meshcron.core.leader.waiting.obstacles import Obstacles
from meshcron.core.leader.waiting.review_queue import REVIEWS_PER_TURN
from meshcron.domain.model import Instant, lowest_count
from meshcron.domain.reasons import WAITING_TO_START
from meshcron.formats import entries
from meshcron.formats.pending import WaitingRun
from meshcron.formats.rows import Drop, ExecutionRow, JobRow, PendingRow, Row


class WaitingRuns:
    """Schedules the waiting runs in the order of their due times, during one leader term."""

    def __init__(self, state: State, obstacles: Obstacles, decisions: Decisions, guard: JobGuard) -> None:
        self._guard = guard
        self._state = state
        self._obstacles = obstacles
        self._decisions = decisions
        self._reviews = obstacles.reviews
        self.containers = obstacles.machines.containers
        self._is_idle = False
        """True if the last review found no waiting run, and has released all reservations."""
        self._requeue(key for key, run in state.waiting.items() if not run.awaits_agent)

    def on_entry_applied(self, entry: entries.Entry, rows: list[Row]) -> None:
        """Update the queue with an applied entry: new and finished runs, edits of their jobs, and pauses."""
        for row in rows:
            if isinstance(row, PendingRow):
                self._requeue([row.key])
            elif isinstance(row, Drop) and row.table == "owed":
                for key in map(str, row.keys):
                    self._reviews.remove(key)
                    self._obstacles.forget(key)
            elif isinstance(row, JobRow) and row.current:
                self._requeue(self._state.pending.get(row.uid, ()))
            elif self._state.waiting and isinstance(row, ExecutionRow):
                self._obstacles.doubts.on_record(row.execution)
                if isinstance(entry, entries.Results) and row.execution.finished_wall_us:
                    self._obstacles.on_results(row.execution.node_id, entry.cluster_us)
        self._obstacles.order.on_entry_applied(rows)
        if isinstance(entry, entries.Pause | entries.ProtocolVersion):
            self._requeue(self._state.waiting)

    def on_job_touched(self, uid: int) -> None:
        """Look again at the runs that wait for a change to a job. Call after applying an entry about the job."""
        self._requeue(self._reviews.release(uid))

    def review_job(self, uid: int) -> None:
        """Look again at all waiting runs of a job."""
        self._requeue(self._state.pending.get(uid, ()))

    def _requeue(self, keys: Iterable[str]) -> None:
        """A run whose check has passed goes first, before anything else can get in its way.

        So does a tick that was to be armed on a drained machine: it must move before the next tick replaces it.
        And so does a run of a suspended job, which may hold a lock, and a catch-up that a pause may withdraw.
        """
        for key in keys:
            if (run := self._state.waiting.get(key)) and not run.is_checking:
                job = self._state.jobs.get(run.uid)
                is_armed = (
                    run.reason == WAITING_TO_START and run.trigger == "schedule" and job and not job.job.has_conditions
                )
                is_paused = self._state.paused or (job and job.job.paused_until > run.scheduled_wall_us)
                is_urgent = (
                    run.passed_us or is_armed or (is_paused and run.awaits_agent) or run.uid in self._guard.faults
                )
                self._reviews.add(key, 0 if is_urgent else self._obstacles.due_us(run))

    def next_cluster_us(self) -> int | None:
        """Return the cluster time of the next look: 0 if one is due immediately, None if none is scheduled."""
        return 0 if self._obstacles.machines.is_behind else self._reviews.next_cluster_us()

    def is_due(self, cluster_us: int) -> bool:
        next_us = self.next_cluster_us()
        return next_us is not None and next_us <= cluster_us

    def decide(self, now: Instant, undecided: Collection[int]) -> list[tuple[int, Decision]]:
        """Return the decisions about the runs that are due for a look, each with the uid of its job.

        `undecided` holds the uids of the jobs with a log entry that is not applied yet. Their runs must wait.
        """
        if self._is_idle and not self._state.waiting and not self._reviews:
            return []
        self._is_idle = not (self._state.waiting or undecided or self._obstacles.machines.is_behind)
        found: list[tuple[int, Decision]] = []
        cluster_us = self._obstacles.begin_turn(now)
        self._requeue(self._obstacles.locks.take_freed(undecided))
        moving: set[str] = set()  # two retries of a run must not choose the same machine
        starting: dict[int, str] = {}  # the run of each job without overlap; the catalog would reject its others
        for _ in range(REVIEWS_PER_TURN):
            if not (key := self._reviews.take(cluster_us)):
                break
            if not (run := self._state.waiting.get(key)) or not (state := self._state.jobs.get(run.uid)):
                continue
            if run.uid in undecided or run.run_id in moving or starting.get(run.uid, run.run_id) != run.run_id:
                self._reviews.hold(run.uid, key)
                continue
            decisions = self._decide_run(state, run, now, is_next=False)
            found += [(run.uid, decision) for decision in decisions]
            if decisions and run.is_retry and lowest_count(state.job.tags) > 1:
                moving.add(run.run_id)
            if state.job.concurrency != "allow" and _has_start(decisions):
                starting[run.uid] = run.run_id
        if not self.is_due(cluster_us):
            self._start_rollout_steps(now, undecided, found)
        return found

    def _decide_run(self, state: JobState, run: WaitingRun, now: Instant, *, is_next: bool) -> list[Decision]:
        decisions = self._guard.attempt(self._decisions.decide, state, run, now, is_next)
        return self._decisions.abandon(state, run, now) if decisions is None else decisions

    def _start_rollout_steps(self, now: Instant, undecided: Collection[int], found: list[tuple[int, Decision]]) -> None:
        """Start the next machines of each rollout. All runs that are due must have been looked at."""
        rollouts, most = self._obstacles.rollouts, len(found) + REVIEWS_PER_TURN
        for state in rollouts.release_and_list_jobs(undecided):
            free = policy.free_rollout_steps(self._state, state)
            while free > 0 and len(found) < most and (run := rollouts.first(state.uid)):
                decisions = self._decide_run(state, run, now, is_next=True)
                found += [(run.uid, decision) for decision in decisions]
                if _has_start(decisions):
                    free -= 1
                if rollouts.has(run):  # the others must not overtake it
                    break


def _has_start(decisions: list[Decision]) -> bool:
    return any(isinstance(decision, entries.Intent) and decision.targets for decision in decisions)
