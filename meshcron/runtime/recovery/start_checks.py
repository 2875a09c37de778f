"""Decides at the start whether an agent may use its database with the configured ledger.

A database cannot be used as it is if its cluster was last on the other ledger. On etcd the same is true of a damaged,
salvaged or copied database. The agent gives it up and joins as a new member only if the cluster demonstrably continues
without it. Otherwise the start is refused, because that database may be the best remaining copy.
"""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

from meshcron.config import Config
from meshcron.errors import DamagedStore, StartRefused
from meshcron.formats.etcd_values import RECOVERING, Head
from meshcron.formats.rows import Loaded
from meshcron.net.keys import ClusterKey
from meshcron.runtime.recovery import etcd_note, marker, old_cluster, voter_note
from meshcron.runtime.recovery.prefix import POLL_SECONDS, Prefix, pending_claim, why_claimed
from meshcron.runtime.recovery.survivors import LOOK_SECONDS, ledger_of
from meshcron.store.errors import what_of

CLAIM_WAIT_SECONDS = 10.0
"""How long to wait for another agent that was just recovered. All replicas may have been started together."""

UNCHANGED = "The data is unchanged."


async def check_embedded(config: Config, loaded: Loaded, node_id: str, key: ClusterKey | None) -> str:
    """Check the start of an agent without the `ledger` setting.

    Returns the reason to quarantine the database, or "" to use it. Raises StartRefused.
    """
    data_dir = Path(config.data_dir)
    begun = _pending(data_dir, loaded)
    if begun and begun.why == "alone":
        if begun.ledger == "embedded":
            return ""
        raise StartRefused(
            f'{data_dir} was prepared to run on etcd, but the setting "ledger" is missing. {UNCHANGED} Add the '
            'setting. To cancel the move, then run "meshcron recover --to embedded".'
        )
    if ledger_of(loaded) == "embedded" or not (begun or _is_member(loaded, node_id)):
        return ""
    gates, interfaces = voter_note.gates(data_dir), None if config.no_mdns else config.mdns_interface
    for attempt in range(voter_note.ROUNDS if gates or config.join else int(interfaces is not None)):
        if attempt and interfaces is None:
            await asyncio.sleep(LOOK_SECONDS)  # the recovered agent may be starting
        old = await old_cluster.look_for(loaded.meta["cluster"], key, gates, config.join, interfaces) if key else None
        if old and old.replicas and old.generation > _generation(loaded):
            return "its cluster was moved to the embedded log"
    raise StartRefused(
        f'{data_dir} has the data of a cluster on etcd, but the setting "ledger" is missing. {UNCHANGED} Put the '
        'setting back. To leave etcd, run "meshcron recover --to embedded" on one replica before you remove it. If you '
        "have done that, start that replica first, and name it with --join if mDNS does not find it."
    )


def check_etcd(data_dir: Path, loaded: Loaded, node_id: str, prefix: Prefix) -> str:
    """Like `check_embedded`, for an agent with the setting.

    It contacts etcd only if the database is in doubt, or if the setting has changed.
    """
    begun = _pending(data_dir, loaded)
    if not begun and (not _is_member(loaded, node_id) or ledger_of(loaded) == "etcd"):
        _check_setting(data_dir, loaded, prefix)
        return ""
    head = prefix.read()
    if head and head.cluster != loaded.meta["cluster"]:
        raise StartRefused(f"{prefix.belongs_to_another(head)}. {UNCHANGED}")
    if begun and begun.why == "alone" and begun.ledger == "etcd" and head and begun.generation == prefix.generation:
        etcd_note.note(data_dir, prefix.url)
        return ""
    head = _after_claim(prefix, head, node_id)
    applied = int(loaded.meta["applied"].split()[0])
    if head and not head.closed and (head.generation, head.index) >= (_generation(loaded), applied):
        return "its cluster continues on etcd without this database"
    if (claim := pending_claim(head)) and claim.generation > _generation(loaded):
        raise StartRefused(f"{why_claimed(claim)}. {UNCHANGED}")
    what = "a cluster on the embedded log" if ledger_of(loaded) == "embedded" else "a cluster"
    raise StartRefused(
        f"{data_dir} has the data of {what}, which is not in {prefix.url}. {UNCHANGED} To move it there, stop all "
        'replicas, and run "meshcron recover" on the one with the newest data. Otherwise correct or remove the setting '
        '"ledger".'
    )


def _check_setting(data_dir: Path, loaded: Loaded, prefix: Prefix) -> None:
    """Raise StartRefused if the setting has changed to an empty prefix. Save a setting that fits the database.

    A running agent would take that prefix for an emptied etcd, and close it.
    """
    earlier = etcd_note.noted(data_dir)
    if earlier == prefix.url:
        return
    if earlier and "cluster" in loaded.meta:
        try:
            head = prefix.read()
        except StartRefused:
            return  # the agent reports this error later, and waits if the cause can pass
        if head is None:
            raise StartRefused(
                f'the setting "ledger" is probably mistyped: {data_dir} last used {earlier}, and {prefix.url} is '
                f"empty. {UNCHANGED} Correct the setting. To move the cluster there, stop all replicas, and run "
                '"meshcron recover" on the one with the newest data.'
            )
        if head.closed or head.cluster != loaded.meta["cluster"]:
            return
    etcd_note.note(data_dir, prefix.url)


def confirm_rejoin(damage: DamagedStore, data_dir: Path, prefix: Prefix) -> str:
    """Return the reason to quarantine a damaged database, if etcd has its cluster. Otherwise raise DamagedStore."""
    head, noted = prefix.read(), voter_note.noted(data_dir)
    if head is None or head.closed or not head.index or (noted and noted.cluster not in ("", head.cluster)):
        raise DamagedStore(f"{damage} The cluster does not continue on {prefix.url}, so this agent cannot reload it.")
    return f"{what_of(damage)}; the cluster continues on etcd"


def _after_claim(prefix: Prefix, head: Head | None, node_id: str) -> Head | None:
    """Return the head, after waiting briefly if another agent is about to open it."""
    deadline = time.monotonic() + CLAIM_WAIT_SECONDS
    while head and head.closed == RECOVERING and time.monotonic() < deadline:
        if head.claim and head.claim.node_id == node_id:
            break
        time.sleep(POLL_SECONDS)
        head = prefix.read()
    return head


def _pending(data_dir: Path, loaded: Loaded) -> marker.Recovery | None:
    """Return the recovery marker, unless the database has no cluster or already records that recovery."""
    begun = marker.recovery(data_dir) if "cluster" in loaded.meta else None
    return None if begun and 0 < begun.generation <= _generation(loaded) else begun


def _generation(loaded: Loaded) -> int:
    return int(loaded.meta.get("generation", "0"))


def _is_member(loaded: Loaded, node_id: str) -> bool:
    """Whether the database lists this agent. If not, it may have stopped in the entries from before a move."""
    return any(member.node_id == node_id for member in loaded.members)
