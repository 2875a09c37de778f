"""Finds out whether the adopted data directory of a sole voter was moved, or is a copy whose cluster still runs.

The directory cannot tell: its cluster may have grown since the copy was made. If a copy continued with its data, it
would begin a new generation, and run the old jobs until the other members stop it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from meshcron.formats.messages import GateMessage, Refused, Wait, Welcome
from meshcron.formats.protocol import PROTOCOL_SCHEMA
from meshcron.net.keys import ClusterKey
from meshcron.net.sockets.dial import HostPort
from meshcron.runtime.recovery import old_cluster
from meshcron.runtime.recovery.survivors import LOOK_SECONDS, Held, Inquiry
from meshcron.runtime.recovery.voter_note import ROUNDS


async def gates_of_led_cluster(
    ours: Held, key: ClusterKey, places: Sequence[HostPort], interfaces: tuple[str, ...] | None
) -> tuple[HostPort, ...]:
    """Return the join addresses of the members that report a leader of our cluster, or () if no member does.

    The search tries `places`, and mDNS on `interfaces` (None disables mDNS), for longer than an election takes.
    """
    for attempt in range(ROUNDS if places or interfaces is not None else 0):
        if attempt and interfaces is None:
            await asyncio.sleep(LOOK_SECONDS)
        asked: set[HostPort] = set()
        for at, member in (await old_cluster.identify(key, places, interfaces)).items():
            if member.cluster != ours.cluster or at in asked:
                continue
            responses = await _ask_members(ours, key, at, member)
            if isinstance(responses.get(at), Refused) and member.profile.protocol > PROTOCOL_SCHEMA.protocol:
                return (at,)  # a leader has raised the protocol beyond what this copy can have seen
            if gates := tuple(place for place, response in responses.items() if reports_leader(ours, response)):
                return gates
            asked.update(responses)
    return ()


async def _ask_members(ours: Held, key: ClusterKey, at: HostPort, member: Wait) -> dict[HostPort, GateMessage]:
    """Return the responses of `member`, and of all members that it knows.

    An agent names its leader only to a member, and the node ID of the copy may have been removed. So the request has
    the ID of `member`. It has no address and no start ID, and so changes nothing.
    """
    inquiry = Inquiry(replace(ours, node_id=member.profile.node_id, generation=0), member.profile.public_key, 0, key)
    await inquiry.ask([at], None)
    return inquiry.answers


def reports_leader(ours: Held, response: GateMessage) -> bool:
    """Whether a join response shows that the cluster has a leader, although this directory's agent is stopped.

    After a move, the others still name the stopped voter for a while. So that voter counts only if it responds itself.
    """
    if not isinstance(response, Welcome) or response.cluster != ours.cluster or response.generation < ours.generation:
        return False
    return response.profile.node_id in ours.voters or response.leader not in {"", *ours.voters}
