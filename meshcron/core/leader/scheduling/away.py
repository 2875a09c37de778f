"""Decides the runs that wait for machines which were down: each starts when its machine is back, or is given up.

The catalog keeps them (core/catalog/away.py). A machine that stays away costs nothing here but one look at the end of
its `start_deadline`.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Container, Iterable

from meshcron.core.catalog.away import may_move, too_late
from meshcron.core.catalog.state.locks import is_free
from meshcron.core.catalog.state.state import JobState, State
from meshcron.core.clocks import ClusterClock
from meshcron.core.leader.scheduling.intents import NO_MATCH, IntentBuilder
from meshcron.core.leader.scheduling.selector import Candidate, Selected, matches
from meshcron.domain.model import SECOND_US, Instant, Job
from meshcron.formats.entries import Intent
from meshcron.formats.rows import Drop, JobRow, PendingRow, Row

LOOKS_PER_TURN = 100
"""How many waiting runs one turn looks at."""

LOCK_LOOK_US = SECOND_US
"""How often a run looks whether its job is paused or the lock of the job is taken, once its machine is back."""

STALE_MAX = 1000
"""How many looks that are not needed any more are kept, beside as many as there are runs."""

SWITCHED_OFF = "agent down"
"""The reason where `catch_up` was set to `skip` meanwhile."""

Spread = Callable[[Job, int, int, Instant], int]


class OfflineRuns:
    """The runs of one term that wait for their machines."""

    def __init__(self, state: State, clock: ClusterClock, intents: IntentBuilder, spread: Spread) -> None:
        """`spread`: when a run that makes up for a missed one starts (Scheduler.spread)."""
        self._state = state
        self._clock = clock
        self._intents = intents
        self._spread = spread
        self._looks: list[tuple[int, str]] = []
        """When to look at which run, in cluster time."""
        self._next_look: dict[str, int] = {}
        """The next look at each run. Other times for it in the heap are void."""
        self._machines: deque[str] = deque()
        """The node ids of machines whose runs are to be looked at: thousands may wait, so this takes some turns."""
        self._held: dict[int, set[str]] = {}
        """The runs of each job that wait for the next entry about it."""
        self._anywhere: set[str] = set()
        """The runs that any machine with the tags may take, as their job wants only one."""
        self._candidates: list[Candidate] = []
        self._present: dict[str, Candidate] = {}
        """The members that can run something, by node id."""

    def lead(self) -> None:
        """Begin a term: look at every run anew, machine by machine."""
        self._looks, self._next_look = [], {}
        self._held.clear()
        self._anywhere.clear()
        self._candidates, self._present = [], {}
        self._machines = deque(self._state.away)

    def _add(self, row: PendingRow) -> None:
        if may_move(self._state.jobs[row.uid], row):
            self._anywhere.add(row.key)
        else:
            self._anywhere.discard(row.key)
        self._look_at(row.key, row.due_cluster_us)

    def _look_at(self, key: str, cluster_us: int) -> None:
        if self._next_look.get(key) != cluster_us:
            self._next_look[key] = cluster_us
            heapq.heappush(self._looks, (cluster_us, key))
        if len(self._looks) > 2 * len(self._next_look) + STALE_MAX:
            self._looks = [(at_us, key) for key, at_us in self._next_look.items()]
            heapq.heapify(self._looks)

    def applied(self, rows: Iterable[Row]) -> None:
        """Take in the rows of an applied entry: runs that wait from now on, runs that are over, and edited jobs."""
        for row in rows:
            if isinstance(row, PendingRow) and row.key in self._state.owed and row.kind == "away":
                self._add(row)
            elif isinstance(row, Drop) and row.table == "owed":
                for key in row.keys:
                    self._next_look.pop(str(key), None)
                    self._anywhere.discard(str(key))
            elif isinstance(row, JobRow) and row.current:
                for key in self._state.owed_of.get(row.uid, ()):
                    if self._state.owed[key].kind == "away":
                        self._add(self._state.owed[key])

    def touched(self, uid: int) -> None:
        """An entry about this job was applied. Look at its runs again."""
        for key in self._held.pop(uid, ()):
            if key in self._state.owed:
                self._look_at(key, self._state.owed[key].due_cluster_us)

    def next_cluster_us(self) -> int | None:
        """When the next look is due, in cluster time; 0 = at once."""
        return 0 if self._machines else self._next_look_us()

    def _next_look_us(self) -> int | None:
        while self._looks and self._next_look.get(self._looks[0][1]) != self._looks[0][0]:
            heapq.heappop(self._looks)
        return self._looks[0][0] if self._looks else None

    @property
    def is_idle(self) -> bool:
        """Whether no run waits for a machine, and no look is left."""
        return not (self._state.away or self._looks or self._machines)

    def is_due(self, cluster_us: int) -> bool:
        """Whether a look is due."""
        next_us = self.next_cluster_us()
        return next_us is not None and next_us <= cluster_us

    def decide(self, now: Instant, undecided: Container[int]) -> list[Intent]:
        """The decisions that are due now. `undecided`: the jobs that an entry on its way is about."""
        self._greet()
        self._look_at_machines()
        found: list[Intent] = []
        cluster_us = self._clock.cluster_us(now)
        for _ in range(LOOKS_PER_TURN):
            next_us = self._next_look_us()
            if next_us is None or next_us > cluster_us:
                break
            _, key = heapq.heappop(self._looks)
            del self._next_look[key]
            row = self._state.owed.get(key)
            state = self._state.jobs.get(row.uid) if row else None
            if row is None or state is None:
                continue
            if row.uid in undecided:
                self._held.setdefault(row.uid, set()).add(key)
            elif intent := self._decide(state, row, now):
                self._held.setdefault(row.uid, set()).add(key)  # where the entry applies as nothing
                found.append(intent)
        return found

    def _greet(self) -> None:
        """Look at the runs of the machines that are back."""
        if self._candidates is self._intents.candidates or not self._state.away:
            return
        self._candidates = self._intents.candidates
        present = {one.node_id: one for one in self._candidates if one.is_heard and not one.failed}
        back, self._present = present.keys() - self._present.keys(), present
        self._machines.extend(sorted((back & self._state.away.keys()) - set(self._machines)))
        if back:
            for key in self._anywhere:
                self._look_at(key, self._state.owed[key].due_cluster_us)

    def _look_at_machines(self) -> None:
        looks = 0
        while self._machines and looks < LOOKS_PER_TURN:
            for keys in self._state.away.get(self._machines.popleft(), {}).values():
                for key in keys:
                    self._add(self._state.owed[key])
                looks += len(keys)

    def _decide(self, state: JobState, row: PendingRow, now: Instant) -> Intent | None:
        """Start a run, or give it up; None = it waits on."""
        until_us = row.due_cluster_us + state.job.start_deadline_us
        if state.job.catch_up == "skip":
            return self._intent(state, row, now, Selected((), ()), SWITCHED_OFF)
        if self._clock.cluster_us(now) >= until_us:
            return self._intent(state, row, now, Selected((), ()), too_late(state.job))
        one = self._taker(state, row)
        if one is None:
            self._look_at(row.key, until_us)
            return None
        if not matches(state.job.tags, one):
            return self._intent(state, row, now, Selected((), ()), NO_MATCH)
        if state.job.concurrency != "allow" and self._state.is_busy_beside(state, row.run_id):
            self._held.setdefault(row.uid, set()).add(row.key)
            self._look_at(row.key, until_us)
            return None
        wall_us = self._clock.wall_us(now)
        quiet = self._intents.quiet.of_job(state, wall_us) or self._intents.quiet.of_machine(one, wall_us)
        if quiet or not is_free(self._state.locks, state.job, row.run_id):
            self._look_at(row.key, min(until_us, self._clock.cluster_us(now) + LOCK_LOOK_US))
            return None
        intent = self._intent(state, row, now, Selected((one.number,), ()), "")
        self._intents.decided([intent])
        return intent

    def _taker(self, state: JobState, row: PendingRow) -> Candidate | None:
        """The machine that starts a run: its own, or any other one that matches where the job wants only one."""
        if own := self._present.get(row.node_id):
            return own
        if row.key not in self._anywhere:
            return None
        return next((one for one in self._present.values() if matches(state.job.tags, one)), None)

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
