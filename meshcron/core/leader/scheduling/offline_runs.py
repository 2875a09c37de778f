"""Schedules the runs that wait for offline machines: each starts when its machine is back, or is skipped.

The catalog stores these runs (core/catalog/offline_runs.py). A run whose machine stays offline costs only one check,
when its `start_deadline` expires.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Container, Iterable

from meshcron.core.catalog.offline_runs import may_move, too_late
from meshcron.core.catalog.state.locks import is_free
from meshcron.core.catalog.state.state import JobState, State
from meshcron.core.clocks import ClusterClock
from meshcron.core.leader.scheduling.intents import NO_MATCH, IntentBuilder
from meshcron.core.leader.scheduling.selector import Candidate, Selected, matches
from meshcron.domain.model import SECOND_US, Instant, Job
from meshcron.formats.entries import Intent
from meshcron.formats.rows import Drop, JobRow, PendingRow, Row

CHECKS_PER_TURN = 100
"""The maximum number of waiting runs checked while handling one event."""

LOCK_POLL_US = SECOND_US
"""The polling interval for a run whose machine is back, but whose job is paused or whose lock is held."""

BACKOFF_MAX_US = 60 * SECOND_US
"""The longest delay between two attempts of a run that its machine keeps declining. The delay doubles from 1 s."""

STALE_MAX = 1000
"""The heap is rebuilt when its stale items exceed the number of waiting runs by this many."""

CATCH_UP_DISABLED = "agent down"
"""The skip reason of a waiting run whose job was changed to `catch_up: skip`."""

Spread = Callable[[Job, int, int, Instant], int]


class OfflineRuns:
    """Launches or skips the runs that wait for offline machines, during one leader term."""

    def __init__(self, state: State, clock: ClusterClock, intents: IntentBuilder, spread: Spread) -> None:
        """`spread` returns the start time of a catch-up run, delayed so that such runs do not all start at once."""
        self._state = state
        self._clock = clock
        self._intents = intents
        self._spread = spread
        self._checks: list[tuple[int, str]] = []
        """A heap of (cluster time, row key): when to check each waiting run."""
        self._next_check: dict[str, int] = {}
        """The time of the next check of each run. Heap items with another time are stale."""
        self._machines: deque[str] = deque()
        """The node ids of the machines whose runs must be checked. There may be thousands of runs, so this spans
        several turns."""
        self._held: dict[int, set[str]] = {}
        """The runs to check again when the next entry about their job is applied, by job uid."""
        self._not_before: dict[str, int] = {}
        """The end of the backoff of each run that was declined repeatedly, in cluster time."""
        self._anywhere: set[str] = set()
        """The keys of the runs that any matching machine may take, because their job runs on only one machine."""
        self._candidates: list[Candidate] = []
        self._present: dict[str, Candidate] = {}
        """The members that are online, by node id."""

    def lead(self) -> None:
        """Reset at the start of a term, and queue every waiting run for a check, machine by machine."""
        self._checks, self._next_check = [], {}
        self._held.clear()
        self._anywhere.clear()
        self._not_before.clear()
        self._candidates, self._present = [], {}
        self._machines = deque(self._state.away)

    def _add(self, row: PendingRow) -> None:
        if may_move(self._state.jobs[row.uid], row):
            self._anywhere.add(row.key)
        else:
            self._anywhere.discard(row.key)
        self._schedule_check(row.key, row.due_cluster_us)

    def _schedule_check(self, key: str, cluster_us: int) -> None:
        if self._next_check.get(key) != cluster_us:
            self._next_check[key] = cluster_us
            heapq.heappush(self._checks, (cluster_us, key))
        if len(self._checks) > 2 * len(self._next_check) + STALE_MAX:
            self._checks = [(at_us, key) for key, at_us in self._next_check.items()]
            heapq.heapify(self._checks)

    def applied(self, rows: Iterable[Row]) -> None:
        """Schedule checks for new waiting runs and those of edited jobs, and drop the checks of runs that wait no more.

        `rows` are the database rows of the log entry that was just applied.
        """
        for row in rows:
            if isinstance(row, PendingRow) and row.key in self._state.owed and row.kind == "away":
                self._add(row)
            elif isinstance(row, Drop) and row.table == "owed":
                for key in row.keys:
                    self._next_check.pop(str(key), None)
                    self._anywhere.discard(str(key))
                    self._not_before.pop(str(key), None)
            elif isinstance(row, JobRow) and row.current:
                for key in self._state.pending_keys.get(row.uid, ()):
                    if self._state.owed[key].kind == "away":
                        self._add(self._state.owed[key])

    def touched(self, uid: int) -> None:
        """Recheck the runs that were waiting for a change to job `uid`. Call after applying an entry about the job."""
        for key in self._held.pop(uid, ()):
            if key in self._state.owed:
                self._schedule_check(key, self._state.owed[key].due_cluster_us)

    def next_cluster_us(self) -> int | None:
        """Return the cluster time of the next check: 0 if one is due immediately, None if no check is scheduled."""
        return 0 if self._machines else self._next_check_us()

    def _next_check_us(self) -> int | None:
        while self._checks and self._next_check.get(self._checks[0][1]) != self._checks[0][0]:
            heapq.heappop(self._checks)
        return self._checks[0][0] if self._checks else None

    @property
    def is_idle(self) -> bool:
        """Whether no run is waiting for a machine and no check is scheduled."""
        return not (self._state.away or self._checks or self._machines)

    def is_due(self, cluster_us: int) -> bool:
        """Whether a waiting run is due for a check at `cluster_us`."""
        next_us = self.next_cluster_us()
        return next_us is not None and next_us <= cluster_us

    def decide(self, now: Instant, undecided: Container[int]) -> list[Intent]:
        """Check the waiting runs that are due, and return the decisions to launch or skip them.

        `undecided` holds the uids of the jobs with a log entry that is not applied yet. Their runs are checked later.
        """
        self._check_returned()
        self._check_machines()
        found: list[Intent] = []
        cluster_us = self._clock.cluster_us(now)
        for _ in range(CHECKS_PER_TURN):
            next_us = self._next_check_us()
            if next_us is None or next_us > cluster_us:
                break
            _, key = heapq.heappop(self._checks)
            del self._next_check[key]
            row = self._state.owed.get(key)
            state = self._state.jobs.get(row.uid) if row else None
            if row is None or state is None:
                continue
            if row.uid in undecided:
                self._held.setdefault(row.uid, set()).add(key)
            elif intent := self._decide(state, row, now):
                self._held.setdefault(row.uid, set()).add(key)  # check again if the entry has no effect
                found.append(intent)
        return found

    def _check_returned(self) -> None:
        """Queue checks for the runs of the machines that have come back online."""
        if self._candidates is self._intents.candidates or not self._state.away:
            return
        self._candidates = self._intents.candidates
        present = {one.node_id: one for one in self._candidates if one.is_heard and not one.failed}
        back, self._present = present.keys() - self._present.keys(), present
        self._machines.extend(sorted((back & self._state.away.keys()) - set(self._machines)))
        if back:
            for key in self._anywhere:
                self._schedule_check(key, self._state.owed[key].due_cluster_us)

    def _check_machines(self) -> None:
        looks = 0
        while self._machines and looks < CHECKS_PER_TURN:
            for keys in self._state.away.get(self._machines.popleft(), {}).values():
                for key in keys:
                    self._add(self._state.owed[key])
                looks += len(keys)

    def _decide(self, state: JobState, row: PendingRow, now: Instant) -> Intent | None:
        """Return the decision to launch or skip a waiting run, or None if the run must keep waiting."""
        until_us = row.due_cluster_us + state.job.start_deadline_us
        if state.job.catch_up == "skip":
            return self._intent(state, row, now, Selected((), ()), CATCH_UP_DISABLED)
        if self._clock.cluster_us(now) >= until_us:
            return self._intent(state, row, now, Selected((), ()), too_late(state.job))
        one = self._machine_for(state, row)
        if one is None:
            self._schedule_check(row.key, until_us)
            return None
        if not matches(state.job.tags, one):
            return self._intent(state, row, now, Selected((), ()), NO_MATCH)
        if state.job.concurrency != "allow" and self._state.has_other_run(state, row.run_id):
            self._held.setdefault(row.uid, set()).add(row.key)
            self._schedule_check(row.key, until_us)
            return None
        wall_us = self._clock.wall_us(now)
        quiet = self._intents.quiet.of_job(state, wall_us) or self._intents.quiet.of_machine(one, wall_us)
        if row.attempt > 2 and self._backs_off(row, now, until_us):
            return None
        if quiet or not is_free(self._state.locks, state.job, row.run_id):
            self._schedule_check(row.key, min(until_us, self._clock.cluster_us(now) + LOCK_POLL_US))
            return None
        intent = self._intent(state, row, now, Selected((one.number,), ()), "")
        self._intents.decided([intent])
        return intent

    def _machine_for(self, state: JobState, row: PendingRow) -> Candidate | None:
        """Return an online machine for a waiting run, or None if there is none.

        The run's own machine is preferred. If the job runs on only one machine, any matching machine will do.
        """
        if own := self._present.get(row.node_id):
            return own
        if row.key not in self._anywhere:
            return None
        return next((one for one in self._present.values() if matches(state.job.tags, one)), None)

    def _backs_off(self, row: PendingRow, now: Instant, until_us: int) -> bool:
        """Whether a run must wait before its next attempt, because its machine has declined it twice or more.

        The delay prevents a tight loop of attempts.
        """
        cluster_us = self._clock.cluster_us(now)
        delay_us = min(BACKOFF_MAX_US, SECOND_US << min(row.attempt - 3, 6))
        not_before_us = self._not_before.setdefault(row.key, cluster_us + delay_us)
        if cluster_us < not_before_us:
            self._schedule_check(row.key, min(until_us, not_before_us))
        return cluster_us < not_before_us

    def _intent(self, state: JobState, row: PendingRow, now: Instant, selected: Selected, reason: str) -> Intent:
        offset_us = self._clock.offset_us
        due_us = self._clock.cluster_us(now)
        if selected.targets:
            due_us = self._spread(state.job, row.due_cluster_us + offset_us, state.next_wall_us, now)
        return self._intents.build(
            state,
            now,
            tick_wall_us=row.scheduled_wall_us,
            due_cluster_us=due_us,
            trigger=row.trigger,  # type: ignore[arg-type] # our own rows
            attempt=row.attempt,
            run_id=row.run_id,
            owed_key=row.key,
            selected=selected,
            reason=reason,
        )
