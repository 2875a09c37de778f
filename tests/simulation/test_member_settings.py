"""A member restarts with another name, priority or role."""

from __future__ import annotations

import pytest

from meshcron.formats import entries
from tests.simulation.cluster import Cluster, Host
from tests.simulation.scenes import (
    at_end,
    follower,
    grown,
    led,
    member_of,
    put,
    runs_of,
    single_steps,
    voters_are,
    works,
)


def restarted(world: Cluster, host: Host, *, priority: int = 100, can_vote: bool = True) -> None:
    """Its agent starts again with other words."""
    host.crash()
    host.priority, host.can_vote = priority, can_vote
    world.run_for(1)
    host.start()


def facts_of(world: Cluster, host: Host) -> tuple[int, bool, bool]:
    """What is committed of a member: priority, eligible, voter."""
    member = member_of(led(world), host.node_id)
    return member.priority, member.can_vote, member.voter


def member_puts(world: Cluster, host: Host) -> list[entries.MemberPut]:
    """Its entries in the leader's log, the one that let it in among them."""
    log = led(world).disk.log
    found = (entries.decode(log[index].body) for index in sorted(log))
    return [one for one in found if isinstance(one, entries.MemberPut) and one.member.node_id == host.node_id]


@pytest.mark.slow
def test_a_member_that_comes_back_with_another_priority_is_believed_once() -> None:
    """One entry, and the lead follows the priority."""
    world = grown(61)
    put(world, "tick", tags={"role": "web:1"})
    other = follower(world)
    before = len(member_puts(world, other))
    restarted(world, other, priority=200)
    assert world.run_until(lambda: led(world) is other, 60)
    world.run_for(10)
    assert facts_of(world, other) == (200, True, True)
    assert len(member_puts(world, other)) == before + 1
    for host in world.hosts:
        assert member_of(host, other.node_id).priority == 200
    at_end(world)


def test_a_machine_that_was_renamed_has_one_name_everywhere() -> None:
    """Its next start says the new name, and all commit it, once. A new machine may have the old name then."""
    world = grown(69)
    world.lasts_us = 1000
    uid = put(world, "there", tags={"at": "1"})
    renamed, before = world.hosts[1], len(member_puts(world, world.hosts[1]))
    old, renamed.name = renamed.name, "renamed"
    restarted(world, renamed)
    world.run_for(15)
    assert {member_of(host, renamed.node_id).name for host in world.hosts} == {"renamed"}
    assert len(member_puts(world, renamed)) == before + 1
    works(world, uid)
    assert runs_of(world, uid)[-5].agent == "renamed"
    newcomer = world.add({"role": "web"})
    newcomer.name = old
    newcomer.start()
    assert world.run_until(lambda: bool(newcomer.agent.cluster), 10)
    assert member_of(led(world), newcomer.node_id).name == old
    at_end(world)


def test_a_machine_cannot_be_renamed_to_another_one() -> None:
    """The name of a member stays that member's, also while it is silent: the renamed machine keeps its old one. It gets
    the new one once that is free."""
    world = grown(70)
    renamed, holder = world.hosts[1], world.hosts[2]
    old, renamed.name = renamed.name, holder.name
    restarted(world, renamed)
    holder.crash()
    world.run_for(60)
    assert member_of(led(world), renamed.node_id).name == old
    assert member_of(led(world), holder.node_id).name == holder.name
    holder.start()
    world.run_for(10)
    at_end(world)


@pytest.mark.slow
def test_a_voter_that_wants_no_vote_gives_up_its_seat_first() -> None:
    """Another one has its seat; only then it loses the right to it, and works on as a worker without the log."""
    world = grown(62, 4)
    leader = led(world)
    quitter = next(host for host in world.hosts if host is not leader and facts_of(world, host)[2])
    world.lasts_us = 1000
    uid = put(world, "there", tags={"at": str(quitter.number)})
    grew, told = len(single_steps(world)), len(member_puts(world, quitter))
    restarted(world, quitter, can_vote=False)
    assert world.run_until(lambda: facts_of(world, quitter) == (100, False, False), 20)
    voters_are(world, 3)
    assert [len(one) for one in single_steps(world)[grew:]] == [2, 3]
    assert len(member_puts(world, quitter)) == told + 1, "the right to vote before the seat"
    world.run_for(10)
    assert not quitter.agent.is_replica
    assert quitter.agent.leader == led(world).node_id
    works(world, uid)
    quitter.crash()
    world.run_for(3)
    quitter.start()
    world.run_for(10)
    assert quitter.agent.leader == led(world).node_id
    assert quitter.agent.ledger.role == "follower"
    works(world, uid)
    at_end(world)


def test_a_worker_that_says_it_may_vote_stays_a_worker() -> None:
    """It need not have the cluster key, so its word is not enough: whoever took it over would be a voter."""
    world = grown(63)
    worker = world.add({"role": "web", "at": "3"}, can_vote=False)
    worker.start()
    voters_are(world, 3)
    world.lasts_us = 1000
    uid = put(world, "there", tags={"at": "3"})
    restarted(world, worker, priority=300)
    world.run_for(15)
    assert facts_of(world, worker) == (300, False, False), "a worker may vote because it says so"
    assert worker.node_id not in led(world).agent.ledger.voters
    assert not worker.agent.is_replica
    assert worker.agent.leader == led(world).node_id
    works(world, uid)
    at_end(world)


def test_a_majority_that_wants_no_vote_stays_until_it_is_not_needed() -> None:
    """All but one come back as workers in the same instant: their copies count until their seats are gone."""
    world = grown(64)
    left = led(world)
    world.lasts_us = 1000
    uid = put(world, "tick", tags={"at": str(left.number)})
    for host in world.hosts:
        if host is not left:
            restarted(world, host, can_vote=False)
    assert world.run_until(lambda: led(world, 20).agent.ledger.voters == {left.node_id}, 60), world.describe()
    world.run_for(5)
    assert [facts_of(world, host)[1] for host in world.hosts].count(True) == 1
    assert led(world) is left
    works(world, uid)
    at_end(world)


def test_a_leader_that_wants_no_vote_hands_over() -> None:
    """The only voter comes back as a worker: it leads on until another one can."""
    world = Cluster(65)
    first = world.add()
    first.start()
    voters_are(world, 1)
    put(world, "tick", tags={"role": "web:1"})
    restarted(world, first, can_vote=False)
    assert led(world, 10) is first
    world.run_for(5)
    assert facts_of(world, first) == (100, True, True)
    second = world.add()
    second.start()
    assert world.run_until(lambda: world.leader() is second, 40), world.describe()
    assert world.run_until(lambda: facts_of(world, first) == (100, False, False), 20), world.describe()
    assert second.agent.ledger.voters == {second.node_id}
    at_end(world)
