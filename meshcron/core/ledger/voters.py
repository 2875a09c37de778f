"""Chooses which members should vote: 1, 3 or 5, an odd number at rest. Chooses who else should hold the log.

One voter changes at a time, and the change is committed before the next one. The majorities of two rosters that differ
by one voter overlap (Raft's single-server change). No voter changes before an entry of the leader's own term is
committed (Raft's correction of 2015). What agents say of others never changes who votes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from meshcron.core.ledger.interface import VoterHealth
from meshcron.core.timing import Timing
from meshcron.domain.model import SECOND_US, Member
from meshcron.formats.messages import MemberInfo

FRESH_BEATS = 2
"""A change of voters may rely only on members heard within this many heartbeats (500 ms)."""

DEAD_US = 600 * SECOND_US
"""How long a voter may be silent before a live learner replaces it."""

LAG_MAX = 100
"""The most entries that a learner may lack and still count as caught up."""

SIZES = (5, 3, 1)
"""The possible numbers of voters. The largest one for which there are members counts."""

SMALL = 8
"""In a cluster of up to this many members, everyone who may vote holds the log. In a larger one the voters and a few
learners hold it."""

LEARNERS = 3


def log_holders(
    members: Collection[Member | MemberInfo], voters: frozenset[str], failed: frozenset[str]
) -> frozenset[str]:
    """The node ids of the members that should hold the log. Where only some do, a learner that has `failed` gives its
    place to another one: a dead learner will never vote."""
    can_vote = [member for member in members if member.can_vote]
    if len(members) <= SMALL:
        return frozenset(member.node_id for member in can_vote) | voters
    others = (one for one in can_vote if one.node_id not in voters)
    spare = sorted(others, key=lambda one: (one.node_id in failed, one.number))
    return voters | {one.node_id for one in spare[:LEARNERS]}


def next_voters(
    leader: str,
    voters: frozenset[str],
    members: Mapping[int, Member],
    health: Mapping[str, VoterHealth],
    timing: Timing,
) -> frozenset[str] | None:
    """The voters after the next single change; None = no change is needed. Nobody votes before it was heard for
    `timing.stable_us` without a gap."""
    can_vote = {one.node_id: one for one in members.values() if one.can_vote and not one.leaving}
    away = sorted(voters - can_vote.keys() - {leader})
    smaller = [voters - {one} for one in away if len(voters) > 2]
    dead = sorted(one for one in voters - {leader} if one in health and health[one].silent_us >= DEAD_US)
    ready = sorted(
        (one for id_, one in can_vote.items() if id_ not in voters and _is_ready(health.get(id_), timing)),
        key=lambda one: (-one.priority, one.number),
    )
    if smaller:
        carried = (some for some in smaller if _is_carried(leader, some, health, timing))
        return next(carried, voters | {ready[0].node_id} if ready else None)
    if leader not in can_vote:
        return _make_way(voters, ready)
    if len(voters) % 2 == 0:
        return _make_odd(leader, voters, [*away, *dead], ready)
    if dead and ready:
        return voters | {ready[0].node_id}
    alive = len(voters) - len(dead)
    target = next(size for size in SIZES if size <= max(1, alive + len(ready)))
    if len(voters) < target and len(ready) >= 2:
        return voters | {ready[0].node_id}
    return None


def _make_way(voters: frozenset[str], ready: list[Member]) -> frozenset[str] | None:
    """The next change when the leader leaves. Where it votes alone, another member must vote first and take over."""
    return voters | {ready[0].node_id} if len(voters) == 1 and ready else None


def _make_odd(leader: str, voters: frozenset[str], dead: list[str], ready: list[Member]) -> frozenset[str] | None:
    """The second half of a change, which follows the first half at once."""
    if dead:
        return voters - {dead[0]}
    if ready and len(voters) < SIZES[0]:
        return voters | {ready[0].node_id}
    return voters - {min(voters - {leader})}


def _is_carried(leader: str, voters: frozenset[str], health: Mapping[str, VoterHealth], timing: Timing) -> bool:
    """Whether a majority of these voters is heard. A voter that leaves while others are dead must not take the last
    majority along. The same holds while a voter has just died and does not count as dead yet."""
    alive = sum(one == leader or (one in health and _is_fresh(health[one], timing)) for one in voters)
    return 2 * alive > len(voters)


def _is_ready(health: VoterHealth | None, timing: Timing) -> bool:
    if health is None or health.lag is None:
        return False
    return health.lag <= LAG_MAX and _is_fresh(health, timing) and health.stable_us >= timing.stable_us


def _is_fresh(health: VoterHealth, timing: Timing) -> bool:
    return health.stable_us > 0 and health.silent_us <= FRESH_BEATS * timing.beat_us
