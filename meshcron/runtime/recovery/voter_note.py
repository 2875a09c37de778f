"""Keeps the other voters' addresses in a file, so that the agent can find its cluster without its database.

The agent updates the file while it runs, and each start sends join requests to the addresses in it. If the database is
damaged or rolled back, the agent asks these voters whether another member leads the cluster (see
`quarantine.confirm_rejoin`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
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
from meshcron.text.values import Address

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
    """The host and join port of each other voter."""
    contacts: tuple[Contact, ...] = ()
    """The keys and endpoints of the other voters, used if their join ports reject this agent's cluster key."""


def noted(data_dir: Path) -> Others | None:
    """Read the saved voter addresses. Returns None if the file is missing or corrupt. Raises OSError."""
    try:
        return msgspec.json.decode((data_dir / OTHERS_FILE).read_bytes(), type=Others)
    except FileNotFoundError, msgspec.MsgspecError, UnicodeDecodeError:
        return None


def gates(data_dir: Path) -> tuple[tuple[str, int], ...]:
    """Return the saved host and join port of each other voter, or an empty tuple if none are saved."""
    try:
        known = noted(data_dir)
    except OSError:
        return ()
    return known.gates if known is not None else ()


def all_gates(data_dir: Path, join: Iterable[Address]) -> list[tuple[str, int]]:
    """Return every host and join port that a stopped agent knows: the saved ones, and those in `join`."""
    return [*gates(data_dir), *((address.host, address.port) for address in join)]


def note_invited(data_dir: Path, places: Sequence[tuple[str, int]]) -> None:
    """Save the hosts and join ports from an invitation, so that the agent finds its cluster without mDNS.

    Raises OSError.
    """
    _write(data_dir, Others("", tuple(places)))


def is_invited(data_dir: Path) -> bool:
    """Whether the saved addresses come from an invitation.

    The agent then waits for that cluster instead of forming its own.
    """
    with suppress(OSError):
        return (known := noted(data_dir)) is not None and not known.cluster
    return False


def _contacts(voters: Sequence[MemberInfo], before: Others | None) -> tuple[Contact, ...]:
    """Return the public key and address of each voter.

    A voter that has not been seen since this agent started keeps its entry from `before`.
    """
    found = {contact.node_id: contact for contact in before.contacts} if before else {}
    for voter in voters:
        if voter.endpoint is not None:
            found[voter.node_id] = Contact(voter.node_id, voter.public_key, voter.endpoint)
    return tuple(found[voter.node_id] for voter in voters if voter.node_id in found)


def others_of(cluster: str, node_id: str, members: Sequence[MemberInfo], before: Others | None) -> Others | None:
    """Build the list of the other voters' addresses for OTHERS_FILE. Returns None if there is no other voter.

    The addresses in `before` are kept as long as any voter has not been seen since this agent started.
    """
    if not cluster or not members:
        return before
    voters = [member for member in members if member.voter and member.node_id != node_id]
    places = {
        (host, voter.endpoint.gate_port) for voter in voters if voter.endpoint is not None for host in hosts_of(voter)
    }
    unknown = any(voter.endpoint is None for voter in voters)
    if unknown and before is not None and before.cluster in {cluster, ""}:
        places.update(before.gates)
    return Others(cluster, tuple(sorted(places)), _contacts(voters, before)) if places else None


async def keep_noted(data_dir: Path, agent: Agent, node_id: str, remember: Callable[[Sequence[Contact]], None]) -> None:
    """Keep the other voters' addresses in OTHERS_FILE up to date, until cancelled.

    `remember` is called with the voters' public keys and addresses at each check.
    """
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
    """Ask the other voters who leads the cluster. Return the leader's name, or "" if there is none or it depends on
    this agent's vote.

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
    """Return the name of the leader that a join response reports, if the cluster can continue without `node_id`.

    That requires another member to be the leader, and the other voters to form a majority. Otherwise return "".
    """
    if not isinstance(response, Welcome) or response.cluster != cluster:
        return ""
    voters = {member.node_id: member.name for member in response.members if member.voter}
    others = voters.keys() - {node_id}
    if response.leader not in others or 2 * len(others) <= len(voters):
        return ""
    return voters[response.leader]
