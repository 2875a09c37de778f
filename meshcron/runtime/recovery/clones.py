"""Finds other running agents that have the node ID of this machine's agent, because a whole disk was cloned."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from pathlib import Path

from meshcron.files import AGENT_FILE
from meshcron.formats.messages import Profile
from meshcron.net.interfaces import interface_addresses
from meshcron.net.keys import ClusterKey
from meshcron.net.sockets.dial import HostPort
from meshcron.runtime.recovery.old_cluster import identify
from meshcron.text.values import Address, is_loopback

REMEDY = (
    'on the clone only, stop the agent, delete its data directory, and run "meshcron join -" with a code from '
    '"meshcron invite" on the original'
)


def describe(places: Iterable[HostPort]) -> str:
    """Return the message for agents at `places` that have this machine's node ID."""
    where = ", ".join(sorted(str(Address(*at)) for at in places))
    return (
        f"another agent with the node ID of this machine responds at {where}: one machine is a clone of the other, so "
        "jobs can run twice"
    )


def own_gates(data_dir: Path, hosts: Iterable[str]) -> list[HostPort]:
    """Return addresses that can only lead to the running agent of `data_dir`.

    `hosts` are those that it advertises. A cloned configuration may advertise the original.
    """
    try:
        port = int(json.loads((data_dir / AGENT_FILE).read_bytes())["gate_port"])
        local = interface_addresses(())
    except OSError, ValueError, KeyError, TypeError:
        return []
    return [(host, port) for host in (*hosts, "127.0.0.1") if host in local or is_loopback(host)]


async def find(key: ClusterKey, node_id: str, own: list[HostPort], places: Iterable[HostPort]) -> list[HostPort]:
    """Return those of `places` at which an agent with `node_id` responds that is not the agent at `own`."""
    responses = await identify(key, [*own, *places], None) if own else {}
    return foreign(
        {at: response.profile for at, response in responses.items() if response.profile.node_id == node_id}, own
    )


def foreign(profiles: Mapping[HostPort, Profile], own: list[HostPort]) -> list[HostPort]:
    """Return the addresses whose profile is not that of the agent at `own`, or none if that agent did not respond.

    An address alone proves nothing, because a name or a forwarded port may lead back to this machine. A clone of a
    running machine has the same start ID, but other addresses.
    """
    starts = {at: (profile.start_id, profile.addresses) for at, profile in profiles.items()}
    ours = next((starts[at] for at in own if at in starts), None)
    return [at for at, start in starts.items() if ours and start != ours]
