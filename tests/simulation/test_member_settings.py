"""A member restarts with another name, priority or role."""

from __future__ import annotations

import pytest

from meshcron.formats import entries
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import (
    at_end,
    checked_rosters,
    follower,
    formed_cluster,
    led,
    member_of,
    put,
    runs_of,
    voters_are,
    works,
)


def restart_with(world: Cluster, host: Host, *, priority: int = 100, can_vote: bool = True) -> None:
    """Restart the host's agent with these settings."""
    host.crash()
    host.priority, host.can_vote = priority, can_vote
    world.run_for(1)
    host.start()


def settings_of(world: Cluster, host: Host) -> tuple[int, bool, bool]:
    """Return a member's committed priority, whether it may vote, and whether it is a voter."""
    member = member_of(led(world), host.node_id)
    return member.priority, member.can_vote, member.voter


def member_puts(world: Cluster, host: Host) -> list[entries.MemberPut]:
    """Return the host's MemberPut entries in the leader's log, including the one that admitted it."""
    log = led(world).disk.log
    found = (entries.decode(log[index].body) for index in sorted(log))
    return [one for one in found if isinstance(one, entries.MemberPut) and one.member.node_id == host.node_id]


@pytest.mark.slow
def test_a_voter_that_restarts_with_a_higher_priority_becomes_the_leader() -> None:
    world = formed_cluster(61)
    put(world, "tick", tags={"role": "web:1"})
    other = follower(world)
    before = len(member_puts(world, other))
    restart_with(world, other, priority=200)
    assert world.run_until(lambda: led(world) is other, 60)
    world.run_for(10)
    assert settings_of(world, other) == (200, True, True)
    assert len(member_puts(world, other)) == before + 1
    for host in world.hosts:
        assert member_of(host, other.node_id).priority == 200
    at_end(world)


def test_all_members_learn_the_new_name_of_a_renamed_machine() -> None:
    """An agent restarts under a new name, and one log entry records the change. A new machine can then join under the
    old name."""
    world = formed_cluster(69)
    world.lasts_us = 1000
    uid = put(world, "there", tags={"at": "1"})
    renamed, before = world.hosts[1], len(member_puts(world, world.hosts[1]))
    old, renamed.name = renamed.name, "renamed"
    restart_with(world, renamed)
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


def test_a_machine_cannot_take_the_name_of_another_member() -> None:
    """A member keeps its name even while it is offline, so the renamed machine keeps its old name."""
    world = formed_cluster(70)
    renamed, holder = world.hosts[1], world.hosts[2]
    old, renamed.name = renamed.name, holder.name
    restart_with(world, renamed)
    holder.crash()
    world.run_for(60)
    assert member_of(led(world), renamed.node_id).name == old
    assert member_of(led(world), holder.node_id).name == holder.name
    holder.start()
    world.run_for(10)
    at_end(world)


@pytest.mark.slow
def test_a_voter_that_becomes_a_worker_gives_up_its_vote_first() -> None:
    """The voter is replaced by a learner before it loses the right to vote. It then runs jobs as a worker without the
    log."""
    world = formed_cluster(62, 4)
    leader = led(world)
    quitter = next(host for host in world.hosts if host is not leader and settings_of(world, host)[2])
    world.lasts_us = 1000
    uid = put(world, "there", tags={"at": str(quitter.number)})
    steps_before, puts_before = len(checked_rosters(world)), len(member_puts(world, quitter))
    restart_with(world, quitter, can_vote=False)
    assert world.run_until(lambda: settings_of(world, quitter) == (100, False, False), 20)
    voters_are(world, 3)
    assert [len(one) for one in checked_rosters(world)[steps_before:]] == [2, 3]
    assert len(member_puts(world, quitter)) == puts_before + 1, "the right to vote before the seat"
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


def test_a_worker_cannot_make_itself_a_voter() -> None:
    """A worker need not have the cluster key, so its own claim is not trusted. Otherwise an attacker who controls a
    worker could become a voter."""
    world = formed_cluster(63)
    worker = world.add({"role": "web", "at": "3"}, can_vote=False)
    worker.start()
    voters_are(world, 3)
    world.lasts_us = 1000
    uid = put(world, "there", tags={"at": "3"})
    restart_with(world, worker, priority=300)
    world.run_for(15)
    assert settings_of(world, worker) == (300, False, False), "a worker may vote because it says so"
    assert worker.node_id not in led(world).agent.ledger.voters
    assert not worker.agent.is_replica
    assert worker.agent.leader == led(world).node_id
    works(world, uid)
    at_end(world)


def test_the_cluster_keeps_its_majority_when_all_voters_but_one_restart_as_workers() -> None:
    """Each of these machines keeps storing the log until the leader has removed it from the voters. In the end, one
    voter remains, and jobs still run."""
    world = formed_cluster(64)
    left = led(world)
    world.lasts_us = 1000
    uid = put(world, "tick", tags={"at": str(left.number)})
    for host in world.hosts:
        if host is not left:
            restart_with(world, host, can_vote=False)
    assert world.run_until(lambda: led(world, 20).agent.ledger.voters == {left.node_id}, 60), world.describe()
    world.run_for(5)
    assert [settings_of(world, host)[1] for host in world.hosts].count(True) == 1
    assert led(world) is left
    works(world, uid)
    at_end(world)


def test_a_leader_that_is_reconfigured_as_a_worker_leads_until_another_member_can_take_over() -> None:
    """The only voter restarts with the configuration of a worker. It must keep leading, because it is alone. When a
    second machine joins, that machine becomes the leader."""
    world = Cluster(65)
    first = world.add()
    first.start()
    voters_are(world, 1)
    put(world, "tick", tags={"role": "web:1"})
    restart_with(world, first, can_vote=False)
    assert led(world, 10) is first
    world.run_for(5)
    assert settings_of(world, first) == (100, True, True)
    second = world.add()
    second.start()
    assert world.run_until(lambda: world.leader() is second, 40), world.describe()
    assert world.run_until(lambda: settings_of(world, first) == (100, False, False), 20), world.describe()
    assert second.agent.ledger.voters == {second.node_id}
    at_end(world)
