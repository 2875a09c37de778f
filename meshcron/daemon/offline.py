"""The commands that work on the data directory of a stopped agent: recover, salvage, restore, quarantine, delete."""

from __future__ import annotations

import os
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import BinaryIO

from meshcron.config import Config
from meshcron.daemon import etcd_wiring
from meshcron.domain.model import LedgerKind
from meshcron.errors import StartRefused
from meshcron.net.keys import find_key
from meshcron.runtime.logs import configure_logs
from meshcron.runtime.recovery import choice, commands
from meshcron.runtime.recovery.restore import Restore


def recover(config: Config, to: LedgerKind | None = None, *, without_etcd: bool = False) -> str:
    """Recover the cluster offline, with this agent as its only voter. Returns a report; raises StartRefused.

    The cluster continues on the ledger `to`, by default on the configured one.
    """
    configure_logs(config.log_level, config.log_format)
    if config.ledger is None and not without_etcd:
        if choice.is_offered(Path(config.data_dir)):
            return choice.choose(Path(config.data_dir), "recover")
        interfaces = None if config.no_mdns else config.mdns_interface
        return commands.recover(Path(config.data_dir), config.key_file, config.join, interfaces)
    from meshcron.runtime.recovery.on_etcd import EtcdRecovery  # noqa: PLC0415 - most agents never need it

    if to == "embedded":
        found = find_key(config.key_file, config.data_dir, os.environ)
    else:
        found = etcd_wiring.find_cluster_key(config, os.environ)
    if found is None:
        raise StartRefused(f"{config.data_dir}: the cluster key is missing; give it with --key-file")
    with nullcontext() if without_etcd else etcd_wiring.open_prefix(config, found.key) as prefix:
        open_other = partial(etcd_wiring.open_prefix, config, found.key)
        return EtcdRecovery(config, found.key, prefix, to or "etcd", open_other).run()


def rejoin(config: Config) -> str:
    """Let a replica give up the data that a rolled-back voter has lost. Returns a report; raises StartRefused."""
    return choice.choose(Path(config.data_dir), "rejoin")


def salvage(config: Config) -> str:
    """Salvage the intact parts of a damaged database, offline. Returns a report; raises StartRefused."""
    return commands.salvage(Path(config.data_dir))


def begin_restore(config: Config, file: BinaryIO, *, as_new_cluster: bool) -> Restore:
    """Prepare the offline restore of a backup. The caller closes it."""
    configure_logs("warning", config.log_format)
    return Restore(config, file, partial(etcd_wiring.open_prefix, config), as_new_cluster=as_new_cluster)


def quarantine_data_dir(data_dir: Path) -> Path:
    """Move the database of a stopped agent into quarantine, and return its new path. Raises StartRefused, OSError."""
    configure_logs("error", "text")
    return commands.quarantine_data(data_dir)


def delete_data(data_dir: Path) -> None:
    """Delete the data directory of a stopped agent. Raises StartRefused and OSError."""
    commands.delete_data(data_dir)
