"""Creates the ledger that the settings name. No other module outside this package refers to a specific ledger."""

from __future__ import annotations

from meshcron.core.ledger.interface import LedgerHost, LedgerNode
from meshcron.core.ledger.raft.ledger import RaftLedger
from meshcron.core.settings import Settings
from meshcron.formats.rows import Loaded, LogPosition


def create_ledger(settings: Settings, loaded: Loaded, applied: LogPosition, host: LedgerHost) -> LedgerNode:
    """`applied` is the (index, term, CRC) of the last applied entry. Raises NewerProtocol."""
    # A voter that restarts as a worker has no etcd setting. It must not hold a Raft election either.
    if settings.ledger == "etcd" or (not settings.can_vote and loaded.meta.get("ledger") == "etcd"):
        from meshcron.core.ledger.etcd.ledger import EtcdLedger  # noqa: PLC0415 - most agents never need it

        return EtcdLedger(settings, loaded, applied, host)
    return RaftLedger(
        settings.node_id,
        settings.timing,
        loaded,
        applied,
        priority_of=host.priority_of,
        mark_cluster_us=host.mark_cluster_us,
        protocol_schema=settings.protocol_schema,
        protocol=host.protocol,
        members=host.member_count,
    )
