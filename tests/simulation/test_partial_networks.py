"""Some machines have no connection with each other. Runs avoid them, and leadership moves to a voter that has one."""

from __future__ import annotations

import pytest

from meshcron.domain.model import Status
from tests.simulation.scenes import follower, formed_cluster, led, put, run_now, runs_of, standing, voters_are


def cut(world, *pairs):
    world.cuts |= {way for pair in pairs for way in (pair, pair[::-1])}


def with_workers(world, count):
    workers = [world.add(can_vote=False) for _ in range(count)]
    for host in workers:
        host.start()
    world.run_for(5)
    return workers


def link_warnings(host):
    return [str(one) for one in standing(host).warnings() if "with each other" in one.text]


def test_a_job_for_one_machine_avoids_a_machine_that_the_leader_cannot_reach():
    world = formed_cluster(1, 1)
    world.lasts_us = 1000
    workers = [world.add({"role": "db"}, can_vote=False) for _ in range(2)]
    for host in workers:
        host.start()
        world.run_for(3)
    cut(world, (led(world), workers[0]))
    world.run_for(3)
    assert not led(world).agent.ring.failed
    uid = put(world, "one", "@manually", tags={"role": "db:1"})
    run_now(world, "one")
    world.run_for(1)
    assert [(one.agent, one.status) for one in runs_of(world, uid)] == [(workers[1].name, Status.SUCCESS)]


@pytest.mark.parametrize("on_etcd", [False, True])
def test_leadership_returns_to_the_hub_after_its_restart(on_etcd):
    world = formed_cluster(2, on_etcd=on_etcd)
    world.lasts_us = 1000
    hub, branches = led(world), (follower(world, 0), follower(world, 1))
    cut(world, branches)
    hub.keeps_ports = True
    hub.crash()
    world.run_for(5)
    hub.start()
    assert led(world, 15) is not hub
    world.run_for(20)
    assert led(world) is hub
    uid, term = put(world, "all", "@manually"), hub.agent.ledger.term
    run_now(world, "all")
    world.run_for(15)
    assert [one.status for one in runs_of(world, uid)] == [Status.SUCCESS] * 3
    assert led(world).agent.ledger.term == term


def test_no_member_is_traded_for_two_others():
    world = formed_cluster(3)
    server, *laptops = with_workers(world, 3)
    leader, one, other = led(world), follower(world, 0), follower(world, 1)
    cut(world, *((leader, laptop) for laptop in laptops), (one, server), (other, server))
    world.run_for(20)
    assert led(world) is leader
    world.cuts -= {(one, server), (server, one)}
    world.run_for(15)
    assert led(world) is one


def test_the_voter_that_gains_the_most_members_takes_over():
    world = formed_cluster(4)
    first, second = with_workers(world, 2)
    leader, one, other = led(world), follower(world, 0), follower(world, 1)
    best, worse = sorted((one, other), key=lambda host: host.node_id)
    cut(world, (leader, first), (leader, second), (worse, second))
    world.run_for(20)
    assert led(world) is best


def test_short_outages_of_several_machines_do_not_add_up_to_a_transfer():
    world = formed_cluster(5)
    workers = with_workers(world, 4)
    leader = led(world)
    workers[0].crash()
    for start in range(4):  # each link is down for 8 s, and overlaps with the next
        world.cuts.clear()
        cut(world, *((leader, one) for one in workers[max(1, start) : start + 2]))
        world.run_for(4)
    assert (led(world), leader.agent.state.hand_over) == (leader, (0, 0))


def test_priority_does_not_move_leadership_to_a_voter_that_misses_a_member():
    world = formed_cluster(6, 1)
    leader, preferred, other = led(world), world.add(priority=200), world.add()
    preferred.start()
    other.start()
    voters_are(world, 3)
    cut(world, (preferred, other))
    world.run_for(30)
    assert led(world) is leader
    other.crash()
    world.run_for(15)
    assert led(world) is leader, "the member would be lost when it returns"
    world.heal()
    other.start()
    world.run_for(8)
    assert led(world) is preferred


def test_a_member_that_is_offline_for_all_does_not_hold_back_a_voter_of_higher_priority():
    world = formed_cluster(6, 1)
    preferred, other = world.add(priority=200), world.add()
    preferred.start()
    other.start()
    voters_are(world, 3)
    cut(world, (preferred, other))  # one voter notices a failure before the other
    world.run_for(4)
    other.crash()
    world.run_for(25)
    assert led(world) is preferred


@pytest.mark.parametrize(("priority", "count"), [(100, 1), (200, 0)])
def test_every_agent_warns_of_two_voters_without_a_connection_unless_the_hub_has_priority(priority, count):
    world = formed_cluster(7, 1, priority=priority)
    branches = world.add(), world.add()
    for host in branches:
        host.start()
    voters_are(world, 3)
    cut(world, branches)
    world.run_for(8)
    assert not any(map(link_warnings, world.hosts))
    world.run_for(7)
    names = " and ".join(sorted(one.name for one in branches))
    assert [[names in text for text in link_warnings(host)] for host in world.hosts] == [[True] * count] * 3
    assert [standing(host).agent_view().has_broken_link for host in world.hosts] == [bool(count)] * 3
    branches[0].crash()
    world.run_for(15)
    assert not any(link_warnings(host) for host in world.hosts if host.is_up)
