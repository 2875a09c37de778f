"""Checks whether the cluster of a backup, or of a copied data directory, is still running.

The queries use a random node ID. The old ID may still be in use, and its agent would mistake the query for a clone of
itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Sequence

from msgspec import Struct

from meshcron.formats.messages import Refused, Wait
from meshcron.net.keys import ClusterKey
from meshcron.net.sockets.dial import HostPort
from meshcron.runtime.credentials import new_identity
from meshcron.runtime.recovery.survivors import Held, Inquiry
from meshcron.text.values import Address

OUTSIDER = "f" * 32
"""The cluster ID used in queries.

An agent identifies itself to a different cluster. No cluster merges into this one, because the lower ID wins.
"""

CONNECT_SECONDS = 2.0


class OldCluster(Struct, frozen=True):
    """The result of searching for running agents of a cluster."""

    replicas: tuple[str, ...]
    """The names of the running agents that may be replicas.

    Workers are omitted, because they start no runs on their own.
    """
    strangers: tuple[str, ...]
    """The former join addresses that accept a TCP connection, but do not respond to the cluster key."""
    generation: int
    """The highest generation that a running agent knows."""

    @property
    def why_alive(self) -> str:
        """An error message, with the remedy, if the old cluster may still be running, otherwise "".

        Starting a second instance of that cluster could run its jobs twice.
        """
        if self.replicas:
            return (
                f"the cluster still runs on {', '.join(self.replicas)}, so its jobs would run twice; if it has lost "
                'its majority, run "meshcron recover" there; to replace its data, stop those agents first'
            )
        return why_not_beside(self.strangers)


async def look_for(
    cluster: str,
    key: ClusterKey,
    gates: Collection[HostPort],
    join: Iterable[Address],
    interfaces: tuple[str, ...] | None,
) -> OldCluster:
    """Search the network for running agents of `cluster`.

    The search tries `gates` (the hosts and join ports that its agents had), the addresses in `join`, and mDNS on
    `interfaces` (None disables mDNS).
    """
    agents = await identify(key, [*gates, *((address.host, address.port) for address in join)], interfaces)
    members = {at: response.profile for at, response in agents.items() if response.cluster == cluster}
    refusals = await _inquiry(cluster, key).ask(members, None) if members else []
    silent = [at for at in gates if at not in agents]
    return OldCluster(
        replicas=tuple(sorted({profile.name for profile in members.values() if profile.can_vote})),
        strangers=await listening(silent),
        generation=max((response.generation for response in refusals if isinstance(response, Refused)), default=0),
    )


async def identify(
    key: ClusterKey, places: Iterable[HostPort], interfaces: tuple[str, ...] | None
) -> dict[HostPort, Wait]:
    """Ask the agents at `places`, and those found by mDNS, for their profile and their cluster."""
    inquiry = _inquiry(OUTSIDER, key)
    await inquiry.ask(places, interfaces)
    return {at: response for at, response in inquiry.answers.items() if isinstance(response, Wait)}


async def is_in_use(key: ClusterKey, places: Iterable[HostPort], interfaces: tuple[str, ...] | None) -> bool:
    """Whether any running agent, at `places` or found by mDNS, has the cluster key `key`."""
    return bool(await _inquiry(OUTSIDER, key).ask(places, interfaces))


async def listening(places: Sequence[HostPort]) -> tuple[str, ...]:
    """Return the addresses among `places` that accept a TCP connection."""
    accepts = await asyncio.gather(*(_listens(*at) for at in places))
    return tuple(str(Address(*at)) for at, listens in zip(places, accepts, strict=True) if listens)


def why_not_beside(strangers: Sequence[str]) -> str:
    """Return an error message if there are `strangers` (see `OldCluster`), otherwise ""."""
    if not strangers:
        return ""
    return (
        f"a program listens at {', '.join(strangers)}, where an agent of the cluster was; it may be the "
        "same cluster with a new key, so its jobs could run twice; stop that agent first"
    )


def _inquiry(cluster: str, key: ClusterKey) -> Inquiry:
    us = new_identity()
    return Inquiry(Held(us.node_id, cluster, 0, frozenset(), (0, 0), {}), us.public_key, 0, key, unused=True)


async def _listens(host: str, port: int) -> bool:
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            _, writer = await asyncio.open_connection(host, port)
    except OSError:
        return False
    writer.close()
    return True
