"""Waits for the data directory at the start, opens the database, and checks that the agent may continue with it."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

import structlog
from msgspec import Struct

from meshcron import systemd
from meshcron.config import Config
from meshcron.daemon import etcd_wiring
from meshcron.errors import DamagedStore
from meshcron.files import ADOPT_FILE, exists
from meshcron.formats.protocol import PROTOCOL_SCHEMA
from meshcron.formats.rows import Loaded
from meshcron.net.keys import ClusterKey
from meshcron.runtime.recovery import adoption, commands, marker, quarantine, start_checks, voter_note
from meshcron.runtime.recovery.survivors import held
from meshcron.runtime.volume import missing_volume, record_file, record_volume
from meshcron.store.store import Store

VOLUME_POLL_SECONDS = 1.0

log = structlog.get_logger("meshcron")


class Rejoin(Struct, frozen=True):
    """The decision to quarantine the database, and to join the cluster again with a new identity."""

    why: str
    is_damaged: bool = False
    gates: tuple[tuple[str, int], ...] = ()
    """The hosts and join ports at which the cluster was found, if the saved ones do not lead to it."""


def wait_for_volume(data_dir: Path) -> None:
    """In a service, wait without a time limit until the volume of the data directory is mounted.

    The start counts as complete for systemd. Otherwise it would time out, and hold up the boot that mounts the volume.
    """
    reported = ""
    while systemd.is_service() and (why := str(missing_volume(data_dir))):
        if why != reported:
            log.warning("waiting for a volume", why=why)
            with suppress(OSError):
                systemd.notify_status(f"waiting: {why}")
                systemd.notify_started()
            reported = why
        time.sleep(VOLUME_POLL_SECONDS)  # noqa: TID251 - no event loop runs yet
    if reported:
        log.info("no longer waiting for the volume")
        with suppress(OSError):
            systemd.notify_status("")


def remember_volume(data_dir: Path, node_id: str) -> None:
    """In a service, record the volume for `wait_for_volume`. The agent also runs without the record."""
    try:
        if systemd.is_service():
            record_volume(data_dir, node_id)
    except OSError as error:
        what = "cannot record the volume of the data directory, so a start waits for it only if /etc/fstab lists it"
        log.warning(what, file=str(record_file()), why=error.strerror)


async def open_database(config: Config, store: Store, key: ClusterKey | None) -> Loaded | Rejoin:
    """Return the content of the database, or the reason to quarantine it. Raises StartRefused and OSError."""
    data_dir = Path(config.data_dir)
    interfaces = None if config.no_mdns else config.mdns_interface
    marker.refuse_retired(data_dir)
    adopt = config.adopt_data_dir or exists(data_dir / ADOPT_FILE)
    try:
        loaded = store.open(lambda: marker.create_identity(data_dir), adopt=adopt)
    except DamagedStore as damage:
        return Rejoin(await _confirm_rejoin(config, store, damage, key, interfaces), is_damaged=True)
    PROTOCOL_SCHEMA.refuse_newer_disk(loaded)
    if why := await _why_obsolete(config, store.identity.node_id, loaded, key):
        return Rejoin(why)
    if marker.votes_elsewhere(data_dir, loaded):
        await commands.require_reachable_replica(data_dir, loaded.meta["cluster"], key, config.join, interfaces)
        return Rejoin("its cluster has other voters and continues without it")
    if key and "cluster" in loaded.meta and (begun := marker.recovery(data_dir)) and begun.why == "adopted":
        ours, places = held(loaded, store.identity.node_id), voter_note.all_gates(data_dir, config.join)
        if gates := await adoption.gates_of_led_cluster(ours, key, places, interfaces):
            return Rejoin("it is a copy, and its cluster still runs", gates=gates)
    return loaded


async def _confirm_rejoin(
    config: Config, store: Store, damage: DamagedStore, key: ClusterKey | None, interfaces: tuple[str, ...] | None
) -> str:
    """Return the reason to quarantine a damaged database. Raises StartRefused if it may still be needed."""
    if config.ledger is None or key is None:
        return await quarantine.confirm_rejoin(damage, store, key, config.join, interfaces)
    store.directory.lock()  # the failed open has released the lock
    with etcd_wiring.open_prefix(config, key) as prefix:
        return start_checks.confirm_rejoin(damage, Path(config.data_dir), prefix)


async def _why_obsolete(config: Config, node_id: str, loaded: Loaded, key: ClusterKey | None) -> str:
    """Return the reason to quarantine a database that does not fit the ledger, or "". Raises StartRefused."""
    if config.ledger is None or key is None:
        return await start_checks.check_embedded(config, loaded, node_id, key)
    with etcd_wiring.open_prefix(config, key) as prefix:
        return start_checks.check_etcd(Path(config.data_dir), loaded, node_id, prefix)
