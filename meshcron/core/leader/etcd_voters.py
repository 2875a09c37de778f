"""Chooses the voters of a cluster on etcd.

There a voter casts no vote. It is among the first to take over from a failed leader, keeps a copy of the log, and its
clock counts toward the cluster's time. No majority is needed, so any number of voters works, and any number may change
at once.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from meshcron.core.ledger.interface import VoterHealth
from meshcron.core.ledger.voters import LAG_MAX, SIZES
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import NAME_TAKEN, Member

STABLE_US = SECOND_US
"""How long a member must be continuously online before it becomes a voter. A bad choice endangers no majority."""

SILENT_US = 30 * SECOND_US
"""How long a voter may be offline before it loses that role. A restart of its agent takes less."""


def etcd_voters(
    leader: str, voters: frozenset[str], members: Iterable[Member], health: Mapping[str, VoterHealth]
) -> frozenset[str]:
    """Return the members that should be voters: the leader, the current voters, and others by priority.

    A member without an entry in `health` is not eligible.
    """
    eligible = [
        member for member in members if member.can_vote and not member.leaving and NAME_TAKEN not in member.name
    ]
    chosen = [
        member for member in eligible if _qualifies(health.get(member.node_id), is_voter=member.node_id in voters)
    ]
    chosen.sort(key=lambda member: (member.node_id not in voters, -member.priority, member.number))
    return frozenset([leader, *(member.node_id for member in chosen)][: max(SIZES)])


def _qualifies(health: VoterHealth | None, *, is_voter: bool) -> bool:
    if health is None:
        return False
    if is_voter:
        return health.silent_us < SILENT_US
    return health.stable_us >= STABLE_US and health.lag is not None and health.lag <= LAG_MAX
