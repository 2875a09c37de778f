"""Applies the unapplied entries of an old log, and converts the state when the leader raises its protocol."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.catalog.catalog import Catalog
from meshcron.core.catalog.entry_context import EntryContext
from meshcron.core.catalog.state.idempotency import without_credentials
from meshcron.formats.entries import Entry, JobPut, ProtocolVersion
from meshcron.migrations import owners, rounds

JUDGED_OPEN_RUNS = 7
"""The first protocol in which a run that does not end makes its job overdue."""

WITHOUT_LEFTOVERS = 12
"""The first protocol whose data is not searched for cached credentials, or for the lock of a waiting rollout."""

SCHEDULED_ORDER = 13
"""The first protocol in which the schedules alone decide the order of a job's parents."""

OWN_RERUN_IDS = 13
"""The first protocol in which the rerun of a lost execution has another id than a retry."""

MARKED_OWNERS = 14
"""The first protocol in which only its mark makes a job a user's."""


class MigratingContext(EntryContext):
    def next_id(self, run_id: str, node_id: str, attempt: int, before: str) -> str:
        """Give an old rerun the id under which its machine may have started it. With another, it would start again."""
        if self.state.protocol < OWN_RERUN_IDS:
            return self._retry_id(run_id, node_id, attempt, before)
        return super().next_id(run_id, node_id, attempt, before)


class MigratingCatalog(Catalog):
    """The catalog of an agent whose disk may have the data of any release."""

    _context_type = MigratingContext

    def _apply_once(self, entry: Entry) -> object:
        state = self._context.state
        if isinstance(entry, ProtocolVersion) and state.protocol < MARKED_OWNERS <= entry.protocol:
            owners.mark(self._context)
        if not state.awaits_migration:
            return super()._apply_once(entry)
        rounds.follow_old_pairing(self._context, entry)
        if isinstance(entry, ProtocolVersion):
            self._convert(state.protocol, entry.protocol)
        elif isinstance(entry, JobPut) and state.protocol < SCHEDULED_ORDER and (edited := state.named(entry.job.name)):
            old, result = edited.job, super()._apply_once(entry)
            rounds.note_first_round(self._context, old, entry.wall_us)
            return result
        return super()._apply_once(entry)

    def _convert(self, old: int, new: int) -> None:
        """Convert the state from one protocol to another."""
        if old < JUDGED_OPEN_RUNS <= new:
            self._exempt_open_runs()
        if old < WITHOUT_LEFTOVERS:
            self._mask_responses()
            # Before protocol 5, a rollout kept its lock while it only waited for an offline machine.
            self._context.given_up.update(self._context.state.locks.runs)
        if old < SCHEDULED_ORDER <= new:
            rounds.store_orders(self._context)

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
