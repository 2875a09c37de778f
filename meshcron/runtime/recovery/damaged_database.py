"""Decides what an agent does at its start when its database is damaged: join its cluster as a new one, or end.

It joins anew only if another voter leads the cluster without it: then nothing here is needed. Otherwise the damaged
files may be the best copy that is left. The agent changes nothing and ends with the reason, and an operator decides
(`meshcron recover --salvage`).
"""

from __future__ import annotations

from collections.abc import Sequence

from meshcron.errors import DamagedStore
from meshcron.net.keys import ClusterKey
from meshcron.runtime.recovery import voter_note
from meshcron.store.errors import what_of
from meshcron.store.store import Store
from meshcron.text.values import Address


async def why_it_may_go(
    damage: DamagedStore,
    store: Store,
    key: ClusterKey | None,
    join: Sequence[Address],
    interfaces: tuple[str, ...] | None,
) -> str:
    """Why the damaged database can be set aside: its cluster goes on without it. Raises DamagedStore, with the reason,
    if it must stay. An agent that was the only voter has nobody to ask, so it ends at once.

    `damage`: what the start has found. `join`, `interfaces`: where others are asked, besides the gates in the note;
    None = mDNS is not listened to.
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
