"""Decides whether an agent that starts with a damaged database rejoins its cluster with a new identity, or exits.

It rejoins only if another voter leads the cluster without it, because nothing in its database is needed then. Otherwise
the damaged files may be the best remaining copy. The agent then changes nothing and exits with the reason, and an
operator decides (`meshcron recover --salvage`).
"""

from __future__ import annotations

from collections.abc import Sequence

from meshcron.errors import DamagedStore
from meshcron.net.keys import ClusterKey
from meshcron.runtime.recovery import voter_note
from meshcron.store.errors import what_of
from meshcron.store.store import Store
from meshcron.text.values import Address


async def confirm_rejoin(
    damage: DamagedStore,
    store: Store,
    key: ClusterKey | None,
    join: Sequence[Address],
    interfaces: tuple[str, ...] | None,
) -> str:
    """Check that the cluster continues without this agent, and return the reason for quarantining its damaged database.

    Raises DamagedStore if the database must be kept; for the only voter of a cluster, it does so at once. `damage` is
    the error from the start. Other agents are queried at the saved voter addresses, at `join`, and by mDNS on
    `interfaces` (None disables mDNS).
    """
    known = voter_note.noted(store.directory.path)
    if known is None:
        raise damage
    store.directory.lock()  # the failed open has released the lock
    if key is None:
        raise DamagedStore(f"{damage} The cluster key is missing, so this agent cannot rejoin by itself.")
    places = [(address.host, address.port) for address in join]
    leader = await voter_note.leader_without(known, store.identity, key, places, interfaces)
    if not leader:
        raise DamagedStore(f"{damage} No member reports another leader, so this agent cannot rejoin by itself.")
    return f"{what_of(damage)}; {leader} leads the cluster, which continues without this agent"
