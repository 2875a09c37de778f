"""Enforces each job's history limits (`history.runs`, `history.days`) through log entries, so all replicas agree."""

from __future__ import annotations

from meshcron.core.catalog.entry_context import Applied
from meshcron.core.catalog.state import policy
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.ledger.interface import Log
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.constants import DAY_US, SECOND_US
from meshcron.formats import entries

PRUNE_EVERY_US = 6 * 3600 * SECOND_US
"""The interval at which the leader scans for records older than their job's `history.days`."""

PRUNES_PER_CHECK = 20

SPREAD_HISTORY = 10
"""A history is pruned when it exceeds its limit by a tenth and by at least this many records, to amortize the cost."""


COMMANDS_KEPT = 500
"""The number of ad hoc commands (`meshcron exec`) whose history is kept. Each is stored as a hidden job."""


class Pruning:
    """Proposes the deletion of old execution records. Use it only after the term's first entry is applied."""

    def __init__(self, shared: Shared) -> None:
        self._state = shared.state
        self._clock = shared.clock
        self._ledger: Log = shared.ledger
        self._in_flight: set[int] = set()
        """The uids of the jobs whose Prune or JobDelete entry is proposed but not applied yet."""
        self._looked_boot_us = 0
        self._to_check: list[int] = []

    def lead(self, now_boot_us: int) -> None:
        self._looked_boot_us = now_boot_us

    def watch(self, turn: Turn) -> None:
        """Periodically prune records by age, which also covers jobs that no longer run."""
        if turn.now.boot_us >= self._looked_boot_us + PRUNE_EVERY_US:
            self._looked_boot_us = turn.now.boot_us
            self._to_check = [uid for uid, state in self._state.jobs.items() if state.recorded]
            self._forget_commands(turn)
        if not self._ledger.can_propose(turn.now.boot_us):
            return
        some, self._to_check = self._to_check[:PRUNES_PER_CHECK], self._to_check[PRUNES_PER_CHECK:]
        for uid in some:
            if (state := self._state.jobs.get(uid)) and uid not in self._in_flight:
                self._propose(state, turn)

    def on_entry_applied(self, entry: entries.Entry, applied: Applied, turn: Turn) -> None:
        if isinstance(entry, entries.Prune | entries.JobDelete):
            self._in_flight.discard(entry.uid)
        if not self._ledger.can_propose(turn.now.boot_us):
            return
        if isinstance(entry, entries.JobPut) and len(self._state.unlisted) > COMMANDS_KEPT:
            self._forget_commands(turn)
        for uid in {execution.uid for execution in applied.closed} - self._in_flight:
            state = self._state.jobs.get(uid)
            if state is None:
                continue
            keep = state.job.history.runs
            if state.recorded > keep + max(SPREAD_HISTORY, keep // SPREAD_HISTORY):
                self._propose(state, turn)

    def _forget_commands(self, turn: Turn) -> None:
        """Delete the oldest ad hoc commands when they expire or exceed COMMANDS_KEPT. Running commands are kept."""
        if not self._ledger.can_propose(turn.now.boot_us):
            return
        surplus = len(self._state.unlisted) - COMMANDS_KEPT
        for uid in list(self._state.unlisted.values())[:PRUNES_PER_CHECK]:
            state = self._state.jobs[uid]
            before_us = self._clock.wall_us(turn.now) - state.job.history.days * DAY_US
            if surplus <= 0 and state.created_wall_us > before_us:
                return
            if uid not in self._in_flight and not state.open_ids and not policy.is_busy(self._state, state):
                surplus -= 1
                self._in_flight.add(uid)
                self._ledger.propose(entries.JobDelete(uid, state.revision), turn)

    def _propose(self, state: JobState, turn: Turn) -> None:
        self._in_flight.add(state.uid)
        history = state.job.history
        before_us = self._clock.wall_us(turn.now) - history.days * DAY_US
        self._ledger.propose(entries.Prune(state.uid, history.runs, before_us), turn)
