"""Launches pending runs: retries, child jobs, queued runs and `@reboot` runs. The job's schedule does not start these.

Each is stored as a PendingRow until a log entry launches or skips it.
"""

from __future__ import annotations

import heapq
import json
from collections.abc import Container, Iterable

from msgspec.structs import replace

from meshcron.core.catalog.state.state import JobState, State
from meshcron.core.clocks import ClusterClock
from meshcron.core.leader.scheduling.intents import IntentBuilder
from meshcron.core.leader.scheduling.locks import LockQueue
from meshcron.core.leader.scheduling.overlap import judge, may_run, queue_entries
from meshcron.domain.model import Instant, is_named_run
from meshcron.formats import entries
from meshcron.formats.entries import UNCHANGED, Entry, Intent
from meshcron.formats.rows import PendingRow, Row

RUNS_PER_TURN = 100
"""The maximum number of pending runs launched while handling one event."""


class PendingRuns:
    """Schedules the pending runs in the order of their due times, during one leader term."""

    def __init__(self, state: State, clock: ClusterClock, intents: IntentBuilder) -> None:
        self._state = state
        self._clock = clock
        self._intents = intents
        self._locks = LockQueue(state)
        self._heap: list[tuple[int, str]] = []
        self._looked_us = 0
        """The cluster time of the last call of `decide`."""
        self._held: dict[int, set[str]] = {}
        """The runs to check again when the next entry about their job is applied, by job uid."""
        self._paused: dict[str, int] = {}
        """The runs that wait for a pause to end, with the end time of that pause."""

    def lead(self) -> None:
        """Rebuild the queue from all pending runs at the start of a term."""
        self._held.clear()
        self._locks.lead()
        self._paused.clear()
        self._heap = [(row.due_cluster_us, key) for key, row in self._state.owed.items() if row.kind != "away"]
        heapq.heapify(self._heap)

    def applied(self, rows: Iterable[Row]) -> None:
        """Queue the pending runs found among the rows of an applied entry."""
        for row in rows:
            if isinstance(row, PendingRow) and row.kind != "away":
                heapq.heappush(self._heap, (row.due_cluster_us, row.key))

    def touched(self, uid: int) -> None:
        """Recheck the runs that were waiting for a change to job `uid`. Call after applying an entry about the job."""
        self._requeue(self._held.pop(uid, ()))

    def _requeue(self, keys: Iterable[str]) -> None:
        """Put these runs back into the queue, so that `decide` checks them in the order of their due times."""
        for key in keys:
            if row := self._state.owed.get(key):
                heapq.heappush(self._heap, (self._due_us(row), key))

    def _due_us(self, row: PendingRow) -> int:
        """Return when a pending run was due, in cluster time.

        A queued scheduled run stores only its wall clock time. The clock may have been set back since, so the converted
        time is capped at the present.
        """
        return row.due_cluster_us or min(row.scheduled_wall_us - self._clock.offset_us, self._looked_us)

    def next_cluster_us(self) -> int | None:
        """Return the cluster time at which the next pending run is due."""
        return self._heap[0][0] if self._heap else None

    def is_due(self, cluster_us: int) -> bool:
        """Whether a pending run is due at `cluster_us`."""
        return bool(self._heap) and self._heap[0][0] <= cluster_us

    def decide(self, now: Instant, undecided: Container[int]) -> tuple[list[Intent], list[tuple[set[int], Entry]]]:
        """Decide whether each due pending run is launched, skipped or queued.

        Returns two lists: the decisions to launch or skip, and the log entries that queue blocked runs, each with its
        job uids. `undecided` holds the uids of the jobs with a log entry that is not applied yet. Their runs must wait.
        """
        intents: list[Intent] = []
        proposals: list[tuple[set[int], Entry]] = []
        cluster_us = self._looked_us = self._clock.cluster_us(now)
        if freed := self._locks.freed(undecided):
            self._requeue(freed)
        if not self._heap:
            return intents, proposals
        taken: set[str] = set()
        while self.is_due(cluster_us) and len(intents) < RUNS_PER_TURN:
            _, key = heapq.heappop(self._heap)
            if key in taken:
                continue
            taken.add(key)
            row = self._state.owed.get(key)
            state = self._state.jobs.get(row.uid) if row else None
            if row is None or state is None or row.kind in ("join", "late"):
                self._locks.forget(key)
                continue
            alone = not state.open_ids if row.kind == "retry" else may_run(self._state, state)
            waits = not alone and state.job.concurrency != "allow"
            # `touched` requeues the run when it may be unblocked, or if its entry had no effect.
            self._held.setdefault(row.uid, set()).add(key)
            is_new_run = row.kind in ("child", "reboot")
            if row.uid in undecided or (waits and not is_new_run):
                continue
            if self._waits_for_pause(state, row, self._clock.wall_us(now)):
                continue
            if is_new_run and (quiet := self._intents.quiet.of_job(state, self._clock.wall_us(now))):
                intents.append(
                    replace(self._intent(state, row, now), targets=(), down=(), held=(), reason=quiet.reason)
                )
                continue
            if is_new_run and judge(self._state, state).what != "run":
                proposals += [({row.uid}, entry) for entry in self._decide_waiting(state, row, now, intents)]
            elif self._may_lock(state, row, now, intents):
                intents.append(self._intent(state, row, now))
                self._intents.decided(intents[-1:])
        return intents, proposals

    def _may_lock(self, state: JobState, row: PendingRow, now: Instant, intents: list[Intent]) -> bool:
        """Try to reserve the job's lock for a run, and return whether the run may start.

        If not, the run waits for the lock. Once its `start_deadline` has passed, a decision to skip it is added to
        `intents`.
        """
        late_us = self._due_us(row) + state.job.start_deadline_us
        is_late = self._clock.cluster_us(now) >= late_us
        has_waited = row.kind == "lock" and state.job.lock
        if not (is_late and has_waited) and self._locks.promise(state, row):
            return True
        if is_late:
            self._locks.forget(row.key)
            reason = self._locks.too_late(state)
            intents.append(replace(self._intent(state, row, now), targets=(), down=(), reason=reason))
        elif self._locks.wait(state.job.lock, row.key, late_us):
            heapq.heappush(self._heap, (late_us, row.key))
        return False

    def _waits_for_pause(self, state: JobState, row: PendingRow, wall_us: int) -> bool:
        """Whether a pending run must wait because its job or its machine is paused. Manual runs ignore pauses."""
        if row.trigger == "manual":
            return False
        quiet = self._intents.quiet.of_job(state, wall_us)
        quiet = quiet if quiet and quiet.pause else self._intents.held(row.node_id, wall_us)
        if quiet is None:
            self._paused.pop(row.key, None)
            return False
        if self._paused.get(row.key) != quiet.until_wall_us:
            self._paused[row.key] = quiet.until_wall_us
            heapq.heappush(self._heap, (quiet.until_wall_us - self._clock.offset_us, row.key))
        return True

    def _intent(self, state: JobState, row: PendingRow, now: Instant) -> Intent:
        return self._intents.build(
            state,
            now,
            tick_wall_us=row.scheduled_wall_us,
            due_cluster_us=max(row.due_cluster_us, self._clock.cluster_us(now)),
            trigger=row.trigger,  # type: ignore[arg-type] # our own rows
            attempt=row.attempt,
            run_id=row.run_id,
            owed_key=row.key,
            env=json.loads(row.env) if row.env else None,
            node_id=row.node_id,
            named=is_named_run(row.run_id),
        )

    def _decide_waiting(self, state: JobState, row: PendingRow, now: Instant, intents: list[Intent]) -> list[Entry]:
        """Queue or skip a child or `@reboot` run whose job is busy or whose lock is held, just like a scheduled run.

        Returns the log entries that queue the run. A decision to skip it is added to `intents` instead.
        """
        verdict = judge(self._state, state)
        if verdict.what == "skip":
            intent = self._intent(state, row, now)
            intents.append(replace(intent, targets=(), down=(), held=(), reason=verdict.reason))
            return []
        assert verdict.what != "run", "it waits for what is over"
        queued = entries.Queued(
            uid=state.uid,
            revision=state.revision,
            epoch=state.epoch,
            tick_wall_us=row.scheduled_wall_us,
            next_wall_us=UNCHANGED,
            kind=verdict.what,
            trigger=row.trigger,  # type: ignore[arg-type] # our own rows
            run_id=row.run_id,
            owed_key=row.key,
            env=json.loads(row.env) if row.env else None,
            node_id=row.node_id,
        )
        return list(queue_entries(self._state, state, queued))
