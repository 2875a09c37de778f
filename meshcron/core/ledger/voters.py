"""Chooses which members are voters (1, 3 or 5, except during a change) and which are learners (non-voting replicas).

One voter is added or removed at a time, and each change is committed before the next. That way the old and the new
majority always overlap (Raft's single-server change). A leader changes nothing until an entry of its own term is
committed (Raft's correction of 2015). It relies only on its own observations, never on the reports of other agents.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from meshcron.core.ledger.interface import VoterHealth
from meshcron.core.timing import Timing
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Member
from meshcron.formats.messages import MemberInfo

FRESH_BEATS = 2
"""A voter change may rely only on members whose last heartbeat is at most this many intervals old (500 ms), plus any
extra interval that they have announced."""

DEAD_US = 600 * SECOND_US
"""How long a voter may be offline before an online learner replaces it."""

LAG_MAX = 100
"""The maximum number of entries that a learner may be behind and still count as caught up."""

SIZES = (5, 3, 1)
"""The possible numbers of voters. The largest one for which there are enough members is used."""

SMALL = 8
"""In a cluster of up to this many members, every member that may vote is a replica. In a larger cluster, only the
voters and a few learners are."""

LEARNERS = 3


def log_holders(
    members: Collection[Member | MemberInfo], voters: frozenset[str], failed: frozenset[str]
) -> frozenset[str]:
    """Return the node ids of the members that should replicate the log.

    In a large cluster a `failed` learner is replaced by another member, because it could never become a voter.
    """
    can_vote = [member for member in members if member.can_vote]
    if len(members) <= SMALL:
        return frozenset(member.node_id for member in can_vote) | voters
    others = (member for member in can_vote if member.node_id not in voters)
    spare = sorted(others, key=lambda member: (member.node_id in failed, member.number))
    return voters | {member.node_id for member in spare[:LEARNERS]}


def preferred_learners(available: Iterable[Member], sometimes_offline: Collection[str]) -> frozenset[str]:
    """Return the non-voters among `available` that would make the best voters.

    The leader sends them the log, even if they joined too late to be among the `log_holders`. Those cannot depend on
    heartbeats, because every agent must compute the same set.
    """
    spare = [member for member in available if member.can_vote and not member.voter and not member.leaving]
    spare.sort(key=lambda member: (member.node_id in sometimes_offline, -member.priority, member.number))
    return frozenset(member.node_id for member in spare[:LEARNERS])


def barred_from_voting(
    members: Collection[Member], sometimes_offline: Collection[str], available: Collection[str]
) -> frozenset[str]:
    """Return the members with `sometimes_offline`, if a member that is always on can vote instead.

    `available` holds the voters and the replicas that are ready to become voters. Any other member could not take over
    the votes yet, and removing voters for its sake would only weaken the cluster.
    """
    always_on = (
        member
        for member in members
        if member.can_vote and not member.leaving and member.node_id not in sometimes_offline
    )
    return frozenset(sometimes_offline if any(member.node_id in available for member in always_on) else ())


def next_voters(
    leader: str,
    voters: frozenset[str],
    members: Mapping[int, Member],
    health: Mapping[str, VoterHealth],
    timing: Timing,
) -> frozenset[str] | None:
    """Return the voter set after the next single-member change, or None if no change is needed.

    A member becomes a voter only after it has been continuously online for `timing.stable_us`.
    """
    eligible = {member.node_id: member for member in members.values() if member.can_vote and not member.leaving}
    followers = voters - {leader}
    retiring = sorted(followers - eligible.keys())  # they are leaving the cluster, or may no longer vote
    dead = sorted(voter for voter in followers if voter in health and health[voter].silent_us >= DEAD_US)

    learners = (member for member in eligible.values() if member.node_id not in voters)
    ready = [learner for learner in learners if is_ready(health.get(learner.node_id), timing)]
    ready.sort(key=lambda learner: (-learner.priority, learner.number))
    with_best_learner = voters | {ready[0].node_id} if ready else None

    if ready and voters.isdisjoint(eligible):  # no voter may stay, so the leader needs a successor among the voters
        return with_best_learner
    if retiring and len(voters) > 2:
        for voter in retiring:
            if _has_live_majority(leader, voters - {voter}, health, timing):
                return voters - {voter}
        # For example, A leads, B is retiring and C is offline. A and C would have no majority, so add a voter first.
        return with_best_learner
    if leader not in eligible:
        return None  # the leader never removes itself; its successor does
    if len(voters) % 2 == 0:
        return _make_odd(leader, voters, [*retiring, *dead], ready)
    if dead and ready:
        return with_best_learner  # the number is then even, so the next change removes a dead voter

    # Grow from 1 to 3 voters, or from 3 to 5. That takes two learners, and the next change adds the second.
    available = max(1, len(voters) - len(dead) + len(ready))
    target = next(size for size in SIZES if size <= available)
    if len(voters) < target and len(ready) >= 2:
        return with_best_learner
    return None


def _make_odd(leader: str, voters: frozenset[str], dead: list[str], ready: list[Member]) -> frozenset[str] | None:
    """Add or remove one voter, so that their number is odd again, and return the new set.

    Voters change one at a time, so this step immediately follows a change that left an even number.
    """
    if dead:
        return voters - {dead[0]}
    if ready and len(voters) < SIZES[0]:
        return voters | {ready[0].node_id}
    return voters - {min(voters - {leader})}


def _has_live_majority(leader: str, voters: frozenset[str], health: Mapping[str, VoterHealth], timing: Timing) -> bool:
    """Whether a majority of these voters is online.

    Removing a voter must not destroy the quorum while others are down, even if they failed too recently to count as
    dead. A single heartbeat proves nothing, because it may have been delayed.
    """
    heard = (health[voter] for voter in voters - {leader} if voter in health)
    fresh_us = timing.pause_us + (FRESH_BEATS - 1) * timing.beat_us  # how long one heartbeat can count as fresh
    alive = sum(1 for voter_health in heard if _is_fresh(voter_health, timing) and voter_health.stable_us > fresh_us)
    if leader in voters:
        alive += 1
    return 2 * alive > len(voters)


def is_ready(health: VoterHealth | None, timing: Timing) -> bool:
    """Whether a replica has caught up, and has been online for long enough to be relied on."""
    if health is None or health.lag is None:
        return False
    return health.lag <= LAG_MAX and _is_fresh(health, timing) and health.stable_us >= timing.stable_us


def _is_fresh(health: VoterHealth, timing: Timing) -> bool:
    return health.stable_us > 0 and health.silent_us <= FRESH_BEATS * timing.beat_us
