"""Applies the unapplied entries of an old log, and converts the state when the leader raises its protocol."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.catalog.catalog import Catalog
from meshcron.core.catalog.state.idempotency import without_credentials
from meshcron.formats.entries import Entry, ProtocolVersion
from meshcron.migrations import rounds

JUDGED_OPEN_RUNS = 7
"""The first protocol in which a run that does not end makes its job overdue."""

SCHEDULED_ORDER = 13
"""The first protocol in which the schedules alone decide the order of a job's parents."""


class MigratingCatalog(Catalog):
    """The catalog of an agent whose disk may have the data of any release."""

    def _apply_once(self, entry: Entry) -> object:
        state = self._context.state
        if state.awaits_migration:
            self._convert_for(entry)
        if isinstance(entry, ProtocolVersion) and state.protocol < SCHEDULED_ORDER <= entry.protocol:
            rounds.store_orders(self._context)
        return super()._apply_once(entry)

    def _convert_for(self, entry: Entry) -> None:
        rounds.follow_old_pairing(self._context, entry)
        if not isinstance(entry, ProtocolVersion):
            return
        if self._context.state.protocol < JUDGED_OPEN_RUNS <= entry.protocol:
            self._exempt_open_runs()
        self._mask_responses()
        # Before protocol 5, a rollout kept its lock while it only waited for an offline machine.
        self._context.given_up.update(self._context.state.locks.runs)

    def _exempt_open_runs(self) -> None:
        """Keep the executions that are open from making their jobs overdue. One that has run for months is meant to."""
        health = self._context.state.health
        for execution_id in sorted(self._context.state.open):
            self._context.rows += health.put_run(execution_id, replace(health.run(execution_id), is_exempt=True))

    def _mask_responses(self) -> None:
        """Redact the credentials of receivers in the responses that were cached before protocol 4."""
        state = self._context.state
        for key, row in state.calls.items():
            if (masked := without_credentials(row)) != row:
                state.call_bytes += len(masked.answer) - len(row.answer)
                state.calls[key] = masked
                self._context.rows.append(masked)
