"""Messages about machines that accept no connections, which all pages and commands share."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from meshcron.domain.diagnosis import tcp_ports
from meshcron.domain.notices import is_sometimes_offline
from meshcron.domain.reasons import shortlist
from meshcron.errors import Diagnostic

VOTERS_MIN = 3
"""The smallest number of voters that survives the loss of one."""

NAMES_MAX = 5
"""Further machines are counted, and not named."""


class Candidate(NamedTuple):
    """A voter, or an online member that is neither a worker nor leaving."""

    name: str
    is_voter: bool
    facts: Mapping[str, str]
    """Its host attributes. Until the cluster has a job, one closed machine may not know those of another."""
    closed_ports: Sequence[int]


def closed_note(names: Sequence[str]) -> str:
    """Explain the machines that have `closed_ports`; "" if there are none."""
    if not names:
        return ""
    who = "It runs" if len(names) == 1 else "They run"
    return f"the leader cannot connect to {_listed(names)}. {who} jobs, but cannot get a vote"


def lost_votes_warning(candidates: Sequence[Candidate], *, on_etcd: bool) -> Diagnostic:
    """Warn if only closed ports keep the cluster from having a voter that is always on, or three voters."""
    servers = [candidate for candidate in candidates if not is_sometimes_offline(candidate.facts)]
    known_servers = [server for server in servers if server.facts]
    # A voter has no `closed_ports`, and a server with open ports is about to take over the votes.
    # On etcd, a server becomes the leader without a vote.
    if known_servers and all(server.closed_ports for server in servers) and not on_etcd:
        voters = _listed([candidate.name for candidate in candidates if candidate.is_voter])
        names = _listed([server.name for server in known_servers])
        return Diagnostic(
            f"every voter is sometimes offline ({voters}), and only standalone jobs start meanwhile",
            f"allow inbound {_ports(known_servers)} on {names}, so that the votes move there",
        )
    if sum(candidate.is_voter for candidate in candidates) >= VOTERS_MIN:
        return Diagnostic()
    # A laptop gets no vote beside a server, whatever its firewall does.
    able = servers or candidates
    closed = [candidate for candidate in able if candidate.closed_ports]
    if not len(able) - len(closed) < VOTERS_MIN <= len(able):
        return Diagnostic()
    names = _listed([candidate.name for candidate in closed])
    ports = _ports(closed)
    return Diagnostic(
        f"the cluster has fewer than {VOTERS_MIN} voters, because the leader cannot connect to {names}",
        f'allow inbound {ports} there, or end this warning with voter = "never" there, which is permanent',
    )


def _ports(closed: Sequence[Candidate]) -> str:
    return tcp_ports(sorted({port for candidate in closed for port in candidate.closed_ports}))


def _listed(names: Sequence[str]) -> str:
    return shortlist(sorted(names), NAMES_MAX)
