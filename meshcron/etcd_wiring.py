"""Connects an agent to etcd, if it is configured. Otherwise the etcd client is never imported."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from meshcron.config import Config
from meshcron.errors import WrongConfiguration
from meshcron.net.keys import SYSTEM_FILE, VARIABLE, FoundKey, find_key
from meshcron.store.database import DATABASE

if TYPE_CHECKING:
    from meshcron.runtime.etcd.performer import Performer
    from meshcron.runtime.etcd.settings import EtcdSettings
    from meshcron.store.writer import Writer
    from meshcron.vault import Vault

KEY_SOURCES = f"{VARIABLE}, key_file or {SYSTEM_FILE}"


def find_cluster_key(config: Config, environment: Mapping[str, str]) -> FoundKey | None:
    """Find the cluster key like `find_key`. Raises StartRefused.

    On etcd the key must exist, and must come from outside the data directory. That directory is disposable, and without
    the key the data in etcd cannot be decrypted.
    """
    found = find_key(config.key_file, config.data_dir, environment)
    if config.ledger is None:
        return found
    if found is None:
        raise WrongConfiguration(
            f"the cluster key is missing, and on etcd it is never generated; provide it in {KEY_SOURCES}. For a new "
            'cluster, create it with "meshcron key new"; otherwise "meshcron key show --secret" on a member prints it'
        )
    if found.source != VARIABLE and is_in_data_dir(Path(found.source), config):
        raise WrongConfiguration(
            f"the cluster key is only in {found.source}, and without it the data in etcd would be lost with the data "
            f"directory; copy it to {KEY_SOURCES}"
        )
    return found


def is_in_data_dir(file: Path, config: Config) -> bool:
    """Whether a file would be lost with the data directory."""
    return file.resolve().is_relative_to(config.data_dir.resolve())


def etcd_settings(config: Config) -> EtcdSettings:
    """Build the settings of the etcd client. `config.ledger` must be set."""
    from meshcron.runtime.etcd.settings import ATTEMPT_SECONDS, SLOW_ATTEMPT_SECONDS, EtcdSettings  # noqa: PLC0415

    assert config.ledger is not None
    return EtcdSettings(
        config.ledger,
        ca=config.ledger_ca,
        cert=config.ledger_cert,
        key=config.ledger_key,
        user=config.ledger_user,
        password_file=config.ledger_password_file,
        attempt_seconds=SLOW_ATTEMPT_SECONDS if config.timing == "slow" else ATTEMPT_SECONDS,
    )


def performer(config: Config, vault: Vault, writer: Writer) -> Performer | None:
    """Build the component that performs the core's requests to etcd; None for the embedded log."""
    if config.ledger is None:
        return None
    from meshcron.runtime.etcd.performer import Performer  # noqa: PLC0415

    return Performer(etcd_settings(config), vault, config.data_dir / DATABASE, writer.install)
