"""Saves the addresses of the other voters in a file, and asks them whether the cluster has a leader without this agent.

The agent updates the file while it runs, and each start sends join requests to the gates in it. A start that finds the
database damaged or rolled back queries these gates, because the database cannot name the other voters.
`quarantine.confirm_rejoin` decides what to do with their responses.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct

from meshcron.core.agent import Agent
from meshcron.core.members.places import Contact, hosts_of
from meshcron.formats.messages import GateMessage, MemberInfo, Welcome
from meshcron.net.keys import ClusterKey
from meshcron.runtime.credentials import write_private
from meshcron.runtime.recovery.survivors import LOOK_SECONDS, Held, Inquiry
from meshcron.runtime.tasks import next_check
from meshcron.store.files.directory import Identity

OTHERS_FILE = "others"
"""The file with the other voters' addresses. It may be out of date, so it is used only to find agents to query."""

NOTE_SECONDS = 2.0
"""How often the file is compared with the current voters, which rarely change."""

ROUNDS = 3
"""How many times the other voters are queried.

Agents that start at the same time have elected a leader by the last round.
"""


class Others(Struct, frozen=True):
    """The content of OTHERS_FILE: how to reach the other voters of this agent's cluster."""

    cluster: str
    """The cluster ID. Empty while an invited agent has not joined yet."""
    gates: tuple[tuple[str, int], ...]
    """The host and port of each other voter's gate."""
    contacts: tuple[Contact, ...] = ()
    """The keys and endpoints of the other voters, used if their gates reject this agent's cluster key."""


def noted(data_dir: Path) -> Others | None:
    """Read the saved voter addresses. Returns None if the file is missing or corrupt. Raises OSError."""
    try:
        return msgspec.json.decode((data_dir / OTHERS_FILE).read_bytes(), type=Others)
    except (FileNotFoundError, msgspec.MsgspecError, UnicodeDecodeError):
        return None


def gates(data_dir: Path) -> tuple[tuple[str, int], ...]:
    """Return the other voters' gate addresses from when this agent last ran, or nothing if none are saved."""
    try:
        known = noted(data_dir)
    except OSError:
        return ()
    return known.gates if known is not None else ()


def note_invited(data_dir: Path, places: Sequence[tuple[str, int]]) -> None:
    """Save the gate addresses of an invitation, so that the agent finds its cluster without mDNS. Raises OSError."""
    _write(data_dir, Others("", tuple(places)))


def is_invited(data_dir: Path) -> bool:
    """Whether the saved addresses come from an invitation.

    The agent then waits for that cluster instead of forming its own.
    """
    with suppress(OSError):
        return (known := noted(data_dir)) is not None and not known.cluster
    return False


def _contacts(voters: Sequence[MemberInfo], before: Others | None) -> tuple[Contact, ...]:
    """Return the contacts of these voters. A voter that has not been seen since the start keeps its saved contact."""
    found = {one.node_id: one for one in before.contacts} if before else {}
    for one in voters:
        if one.endpoint is not None:
            found[one.node_id] = Contact(one.node_id, one.public_key, one.endpoint)
    return tuple(found[one.node_id] for one in voters if one.node_id in found)


def others_of(cluster: str, node_id: str, members: Sequence[MemberInfo], before: Others | None) -> Others | None:
    """Compute the new content of OTHERS_FILE from the current members. Returns None if there is no other voter.

    The old addresses are kept while any voter has not been seen since the start.
    """
    if not cluster or not members:
        return before
    voters = [one for one in members if one.voter and one.node_id != node_id]
    places = {(host, one.endpoint.gate_port) for one in voters if one.endpoint is not None for host in hosts_of(one)}
    unknown = any(one.endpoint is None for one in voters)
    if unknown and before is not None and before.cluster in {cluster, ""}:
        places.update(before.gates)
    return Others(cluster, tuple(sorted(places)), _contacts(voters, before)) if places else None


async def keep_noted(data_dir: Path, agent: Agent, node_id: str, remember: Callable[[Sequence[Contact]], None]) -> None:
    """Keep OTHERS_FILE up to date while the agent runs, and pass its contacts to `remember`."""
    written = noted(data_dir)
    while True:
        found = others_of(agent.cluster, node_id, agent.roster(), written)
        remember(found.contacts if found else ())
        if found != written:
            with suppress(OSError):  # a full disk is reported elsewhere
                await asyncio.to_thread(_write, data_dir, found)
                written = found
        await next_check(NOTE_SECONDS)


def _write(data_dir: Path, found: Others | None) -> None:
    if found is None:
        (data_dir / OTHERS_FILE).unlink(missing_ok=True)
    else:
        write_private(data_dir / OTHERS_FILE, msgspec.json.encode(found).decode() + "\n")


async def leader_without(
    known: Others, us: Identity, key: ClusterKey, join: Sequence[tuple[str, int]], interfaces: tuple[str, ...] | None
) -> str:
    """Query the other voters, and return the name of the member that leads the cluster without this agent, or "".

    `interfaces` are the mDNS interfaces, or None to disable mDNS.
    """
    ours = Held(us.node_id, known.cluster, 0, frozenset(), (0, 0), {})
    for _ in range(ROUNDS):
        if interfaces is None:
            await asyncio.sleep(LOOK_SECONDS)  # the others need a moment to notice that this agent is gone
        responses = await Inquiry(ours, us.public_key, 0, key).ask([*known.gates, *join], interfaces)
        for response in responses:
            if leader := leads_without(us.node_id, known.cluster, response):
                return leader
    return ""


def leads_without(node_id: str, cluster: str, response: GateMessage) -> str:
    """Return the name of the leader in a gate's response if the voters have a majority without `node_id`, otherwise
    ""."""
    if not isinstance(response, Welcome) or response.cluster != cluster:
        return ""
    voters = {one.node_id: one.name for one in response.members if one.voter}
    others = voters.keys() - {node_id}
    if response.leader not in others or 2 * len(others) <= len(voters):
        return ""
    return voters[response.leader]
