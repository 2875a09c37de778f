"""Connects an agent to etcd, if it is configured. Otherwise the etcd client is never imported."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from meshcron.config import Config
from meshcron.core.timing import LAN, SLOW
from meshcron.domain.constants import SECOND_US
from meshcron.errors import WrongConfiguration
from meshcron.files import is_inside
from meshcron.net.keys import SYSTEM_FILE, VARIABLE, ClusterKey, FoundKey, find_key
from meshcron.runtime.driver import now
from meshcron.runtime.recovery.prefix import Prefix
from meshcron.store.database import DATABASE
from meshcron.vault import LABEL, Vault

if TYPE_CHECKING:
    from meshcron.core.agent import Agent
    from meshcron.domain.diagnosis import EtcdHealth
    from meshcron.runtime.etcd.performer import Performer
    from meshcron.runtime.etcd.settings import EtcdSettings
    from meshcron.runtime.tasks import Tasks
    from meshcron.store.writer import Writer
    from meshcron.text.etcd_url import EtcdUrl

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
            "the cluster key is missing, and on etcd it is never generated",
            f"provide it in {KEY_SOURCES}. For a new "
            'cluster, create it with "meshcron key new"; otherwise "meshcron key show --secret" on a member prints it',
        )
    if found.source != VARIABLE and is_inside(Path(found.source), config.data_dir):
        raise WrongConfiguration(
            f"the cluster key is only in {found.source}, and without it the data in etcd would be lost with the data "
            "directory",
            f"copy it to {KEY_SOURCES}",
        )
    return found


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


def refuse_wrong_start(config: Config, vault: Vault, cluster: str) -> None:
    """Raise StartRefused if the agent must not start on its etcd. `cluster` is the id that etcd must have, or ""."""
    if config.ledger is not None:
        from meshcron.runtime.etcd import monitor  # noqa: PLC0415

        monitor.refuse_wrong_start(etcd_settings(config), vault, cluster)


def watch(config: Config, etcd: Performer | None, agent: Agent, tasks: Tasks) -> Callable[[], EtcdHealth | None]:
    """Start to check etcd in the background. Returns a function for the latest result; that is None without etcd."""
    if config.ledger is None or etcd is None:
        return lambda: None
    from meshcron.runtime.etcd.monitor import Monitor  # noqa: PLC0415

    def problem() -> str:
        return agent.ledger.problem or (agent.prefix_warning(now()) if agent.is_led(now()) else "")

    monitor = Monitor(config.ledger, etcd, lambda: agent.is_led(now()), problem)
    tasks.start("etcd health", monitor.watch())
    return monitor.health


def examine(config: Config, key: ClusterKey) -> EtcdHealth:
    """Check etcd once, as a stopped agent would see it. `config.ledger` must be set."""
    from meshcron.runtime.etcd import monitor  # noqa: PLC0415

    return monitor.examine(etcd_settings(config), Vault(key.derive(LABEL)))


@contextmanager
def open_prefix(config: Config, key: ClusterKey, url: EtcdUrl | None = None) -> Iterator[Prefix]:
    """Give offline commands and the start checks access to the prefix `url`, by default to the configured one.

    It connects at the first request.
    """
    from meshcron.runtime.etcd.journal import open_journal  # noqa: PLC0415

    timing = SLOW if config.timing == "slow" else LAN
    settings = etcd_settings(replace(config, ledger=url) if url else config)
    with open_journal(settings, Vault(key.derive(LABEL))) as journal:
        yield Prefix(journal, settings.url, timing.etcd_lease_us / SECOND_US)
