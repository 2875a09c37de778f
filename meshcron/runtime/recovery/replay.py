"""Rebuilds a replica's database from the snapshot and the log in etcd, without starting an agent."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from meshcron.core.catalog.catalog import Catalog
from meshcron.core.catalog.state.audit_log import AuditLog, record_of
from meshcron.core.catalog.state.state import State
from meshcron.core.ledger.interface import Committed
from meshcron.formats.protocol import PROTOCOL_SCHEMA
from meshcron.formats.rows import KeyedRow, LogCut, LogRow, MetaRow, Row
from meshcron.runtime.peers.snapshots import catalog_of
from meshcron.runtime.recovery.restored_rows import skipped_entries


class Replayed(Struct, frozen=True):
    """The state at the end of the log, and the rows that store it in an empty database."""

    state: State
    rows: tuple[Row, ...]


def replay(snapshot: list[KeyedRow], log: Sequence[LogRow], now_wall_us: int) -> Replayed:
    """Apply `log` to `snapshot`. Raises NewerProtocol.

    etcd may have been restored, so the database's log skips indexes, as after the restore of a backup.
    """
    loaded = catalog_of(snapshot)
    PROTOCOL_SCHEMA.refuse_newer_disk(loaded)
    state = State.load(loaded)
    catalog, audit = Catalog(state), AuditLog(loaded.meta)
    rows: list[Row] = list(snapshot)
    for row in log:
        committed = Committed(row.index, row.term, row.crc, PROTOCOL_SCHEMA.decode(row.body))
        record = record_of(committed, state)
        applied, changes = catalog.apply(committed)
        rows += changes
        if record and not isinstance(applied.outcome, Exception):
            rows += audit.keep(record)
    index, term, crc = state.applied
    index += skipped_entries(now_wall_us - state.clock[1])
    return Replayed(state, (*rows, MetaRow("applied", f"{index} {term} {crc}"), LogCut(index)))
