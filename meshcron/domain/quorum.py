"""The verdict on the health of a cluster. `doctor`, `status` and the web pages only put it into words."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from meshcron.domain.diagnosis import MachineReport
from meshcron.errors import Diagnostic


class Verdict(NamedTuple):
    """Which machines a cluster lacks, and how many more it can lose. The lists have the names of machines."""

    total: int
    online: int
    leader: str
    """Empty if it is unknown."""
    asleep: list[str]
    """Offline with `sometimes_offline`, and not refused."""
    refused: list[str]
    """Their version is too old."""
    missing: list[str]
    """Offline, although they should not be, so the cluster is degraded. A machine may sleep unless it votes."""
    candidates: list[str]
    """The machines that can be elected, online or not: the voters, or on etcd all machines except the workers."""
    online_candidates: list[str]
    tolerated_losses: int
    """How many more candidates may fail. It is negative if too few are online."""
    no_failover: Diagnostic | None
    """The warning if a second machine looks like a standby, but cannot take over."""


def verdict_on(machines: Sequence[MachineReport], *, on_etcd: bool, has_broken_link: bool = False) -> Verdict:
    """Judge a cluster by its members. `has_broken_link`: two voters have no connection with each other."""
    offline = [machine for machine in machines if not machine.online]
    asleep = [machine.name for machine in offline if machine.sometimes_offline and not machine.refused]
    candidates = [machine for machine in machines if (machine.can_vote if on_etcd else machine.voter)]
    online_candidates = [machine.name for machine in candidates if machine.online]
    needed = 1 if on_etcd else len(candidates) // 2 + 1  # etcd has its own majority, so one agent is enough
    spare = len(online_candidates) - needed
    return Verdict(
        total=len(machines),
        online=len(machines) - len(offline),
        leader=next((machine.name for machine in machines if machine.leader), ""),
        asleep=asleep,
        refused=[machine.name for machine in machines if machine.refused],
        missing=[machine.name for machine in offline if machine.voter or machine.name not in asleep],
        candidates=[machine.name for machine in candidates],
        online_candidates=online_candidates,
        tolerated_losses=min(spare, 0) if has_broken_link else spare,  # the voters that remain may be those two
        no_failover=_no_failover(candidates[0].name, machines) if len(candidates) == 1 and not on_etcd else None,
    )


def _no_failover(voter: str, machines: Sequence[MachineReport]) -> Diagnostic | None:
    """Warn if the only voter has one other machine, or one other server, because two cannot elect a leader alone."""
    if len(machines) == 2:
        message = f'only "{voter}" is a voter, so only standalone jobs start while it is offline'
        return Diagnostic(message, "add a third machine to survive the loss of any one")
    servers = [machine.name for machine in machines if machine.can_vote and not machine.sometimes_offline]
    if len(servers) != 2 or voter not in servers:
        return None
    (standby,) = set(servers) - {voter}
    message = f"{voter} is the only voter: if it fails, {standby} cannot take over, and only standalone jobs start"
    remedy = "add a third machine that is always on and may vote"
    if sleeping := sorted(machine.name for machine in machines if machine.can_vote and machine.sometimes_offline):
        unset = '"meshcron config unset sometimes_offline" (and when_idle, if it is set)'
        remedy += f", or let {sleeping[0]} vote: run {unset} there, and restart its agent"
    return Diagnostic(message, remedy)
