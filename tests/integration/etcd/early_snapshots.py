"""An agent that replaces its log in etcd with a snapshot after a few entries.
Run it with `python -m tests.integration.etcd.early_snapshots up ...`."""

from __future__ import annotations

from meshcron.core.ledger.etcd import writer as etcd_writer
from tests.short_timers import main, override

SNAPSHOT_AFTER_BYTES = 20_000

if __name__ == "__main__":
    override(etcd_writer, "SNAPSHOT_AFTER_BYTES", SNAPSHOT_AFTER_BYTES)
    main()
