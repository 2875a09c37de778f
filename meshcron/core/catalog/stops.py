"""Stops executions, whether they have started or not, and cancels pending runs."""

from __future__ import annotations

from meshcron.core.catalog.fold import Fold
from meshcron.core.catalog.state.state import JobState
from meshcron.domain.commands import StopResponse
from meshcron.domain.model import Status
from meshcron.errors import UnknownExecution
from meshcron.formats import entries
from meshcron.formats.protocol import Change
from meshcron.formats.rows import BOOKKEEPING_KINDS, WAITING_KINDS, Drop, PendingRow

STOPPED = "stopped"
"""The stored reason of a run stopped by a user. On an open execution it distinguishes a manual kill from a
replacement."""


class Stops:
    """Cancels executions and pending runs when a run is stopped, or a job is disabled or deleted."""

    def __init__(self, fold: Fold) -> None:
        self._fold = fold
        self._state = fold.state

    def drop_pending_of(self, state: JobState, *, quietly: bool = False) -> None:
        """Cancel all pending runs of a job. They are recorded as `skipped`, except with `quietly` (for a deleted
        job)."""
        for row in self._state.pending_for(state.uid):
            if quietly or row.kind != "progress":  # it belongs to executions that may still be running
                self.skip_pending(state, row, quietly=quietly)

    def skip_pending(self, state: JobState, row: PendingRow, *, quietly: bool = False) -> None:
        """Cancel one pending run. It is recorded as `skipped`, except with `quietly`."""
        self._fold.drop_pending(row.key)
        self._fold.applied.touched.add(row.uid)
        if row.kind in WAITING_KINDS and quietly:
            self._fold.rows.append(Drop("executions", (row.key.removeprefix("away|"),)))
        if row.kind not in BOOKKEEPING_KINDS and not quietly:
            self._fold.record_pending(state, row, STOPPED)
            if row.kind == "retry":
                self._fold.count_failed(state, row)
            self._fold.rows.append(state.state_row())

    def stop_armed(self, state: JobState) -> None:
        """Cancel the executions of a job that have not started yet."""
        for id_ in sorted(state.open_ids):
            execution = self._state.open[id_]
            if execution.status is Status.ARMED:
                self._fold.ask_stop(execution, kill=False)

    def stop(self, entry: entries.StopEntry) -> StopResponse:
        """Stop executions, and cancel their retries and pending runs. Raises UnknownExecution if a request matches
        none."""
        found = [self._state.open[id_] for id_ in entry.execution_ids if id_ in self._state.open]
        run_ids = frozenset(entry.run_ids)
        alone = {f"{kind}|{id_}" for kind in ("retry", "away") for id_ in entry.execution_ids}
        owed = sorted(
            (
                row
                for row in self._state.owed.values()
                if (row.run_id in run_ids and row.kind not in BOOKKEEPING_KINDS) or row.key in alone
            ),
            key=lambda row: row.key,
        )
        if entry.call and not found and not owed:
            raise UnknownExecution(" ".join(entry.run_ids or entry.execution_ids))
        is_manual_kill = entry.kill and entry.call and self._state.protocol >= Change.MARKED_KILLS
        for execution in found:
            self._fold.ask_stop(execution, kill=entry.kill, reason=STOPPED if is_manual_kill else entry.reason)
        for row in owed:
            if state := self._state.job_state(row.uid):
                self.skip_pending(state, row)
        of_runs = *entry.run_ids, *(one.run_id for one in found), *(row.run_id for row in owed)
        public_ids = tuple(execution.public_id for execution in found)
        return StopResponse(next(iter(of_runs), ""), public_ids)
