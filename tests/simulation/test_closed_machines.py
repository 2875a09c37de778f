"""What machines that accept no connections know, log and send, although they have no connection with each other."""

from __future__ import annotations

from itertools import permutations

import pytest

from meshcron.core import effects
from meshcron.core.alerts import no_quorum
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.formats.ledger_messages import TakeOver
from meshcron.formats.messages import RosterNews
from meshcron.runtime.status import MAY_BE_BLOCKED
from meshcron.service.cluster_views import ALIVE, FAILED
from tests.simulation import firewalls
from tests.simulation.cluster import Cluster
from tests.simulation.scenes import OPS, add_receiver, ask, formed_cluster, led, put, run_now, standing, voters_are


@pytest.fixture
def world():
    """One voter, and two closed machines of falling priority."""
    world = formed_cluster(1, 1)
    closed = [world.add({"at": str(at)}, priority=90 - at) for at in (1, 2)]
    world.undiallable |= {pair for pair in permutations(world.hosts, 2) if pair[1] in closed}
    world.rewired += 1
    for host in closed:
        host.down_after_us = 12 * SECOND_US
        host.start()
    world.run_for(15)
    return world


def effects_of(world, hosts):
    found = []
    world.tap = lambda host, effect: host in hosts and bool(found.append(effect))
    return found


def view(host, other):
    return next(one for one in standing(host).member_views() if one.name == other.name)


def test_a_closed_machine_shows_another_as_the_leader_does(world):
    hub, one, other = world.hosts
    world.lasts_us = 60 * SECOND_US
    put(world, "long", "@manually")
    run_now(world, "long")
    world.run_for(4)
    expected = ALIVE, {"at": "2"}, other.agent.known.profile().version, 1, other.ports
    for shown in (view(hub, other), view(one, other)):
        assert (shown.status, shown.tags, shown.version, shown.running, shown.closed_ports) == expected
    for host in world.hosts:
        (warning,) = standing(host).warnings()
        assert f"fewer than 3 voters, because the leader cannot connect to {one.name}, {other.name}." in str(warning)


def test_a_closed_machine_knows_the_tags_of_another_that_is_offline(world):
    """`members rm` needs them to name the jobs that lose their only machine."""
    hub, one, other = world.hosts
    put(world, "backup", "@manually")
    world.run_for(4)
    other.crash()
    world.run_for(10)
    shown = view(one, other)
    assert (shown.status, shown.tags, shown.facts) == (FAILED, {"at": "2"}, view(hub, other).facts)


def test_a_closed_machine_logs_the_failure_and_the_return_of_another(world):
    _, one, other = world.hosts
    found = effects_of(world, [one])
    other.crash()
    world.run_for(10)
    assert (view(one, other).status, view(one, other).closed_ports) == (FAILED, ())
    other.start()
    world.run_for(10)
    assert [each for each in found if isinstance(each, effects.LogLine)] == [
        effects.LogLine("machine is offline", other.name, is_warning=True),
        effects.LogLine("machine is back online", other.name),
    ]


def test_join_requests_and_address_updates_for_closed_machines_end(world):
    world.run_for(15)
    found = effects_of(world, world.hosts)
    world.run_for(31)
    sent = {type(one.message if isinstance(one, effects.Send) else one) for one in found}
    assert sent & {effects.Publish, effects.SendJoinRequest, RosterNews} == {effects.Publish}


def notified(world, seconds):
    world.run_for(seconds)
    return [(one.event, one.agent, one.offline) for message in world.notified for one in message.notices]


def test_one_closed_machine_reports_the_loss_of_the_only_voter(world):
    hub, first, _ = world.hosts
    add_receiver(world, "ops", OPS)
    world.run_for(2)
    hub.crash()
    assert notified(world, 60) == [("no_quorum", first.name, (hub.name,))]
    assert view(first, first).closed_ports == ()  # it runs no jobs now


def test_the_next_closed_machine_reports_it_later_because_the_first_may_have_failed_too(world, monkeypatch):
    monkeypatch.setattr(no_quorum, "OUT_OF_REACH_US", 30 * SECOND_US)
    hub, first, second = world.hosts
    add_receiver(world, "ops", OPS)
    world.run_for(2)
    hub.crash()
    first.crash()
    assert notified(world, 50) == [("no_quorum", second.name, (hub.name,))]


@pytest.mark.parametrize("is_gate_open", [False, True])
def test_a_new_machine_names_the_firewall_if_it_cannot_reach_the_only_voter(is_gate_open):
    world = formed_cluster(1, 1)
    voter, new = world.hosts[0], world.add()
    if is_gate_open:
        world.hold = lambda *_: True
    else:
        world.undiallable.add((new, voter))
    new.start()
    world.run_for(35)
    assert standing(new).why_no_writes().endswith(MAY_BE_BLOCKED)


def three_voters(closed):
    """Return a cluster whose first machine leads. The machines at the positions `closed` accept no connections."""
    world = Cluster(1)
    hosts = [world.add(priority=priority) for priority in (200, 100, 100)]
    for host in hosts:
        host.start()
    voters_are(world, 3)
    firewalls.block(world, firewalls.inbound(world, [hosts[position] for position in closed]))
    world.run_for(15)
    assert world.run_until(lambda: world.leader() is hosts[0], 400)
    return world


@pytest.mark.parametrize(("closed", "last_voter"), [((), 0), ((0,), 1), ((1,), 0)], ids=str)
def test_the_last_vote_stays_with_a_machine_that_accepts_connections(closed, last_voter):
    """No machine could join a cluster whose only voter is closed."""
    world = three_voters(closed)
    ask(world, commands.RemoveMember(world.hosts[2].node_id))
    world.run_for(20)
    assert led(world).agent.ledger.voters == {world.hosts[last_voter].node_id}


def test_a_closed_leader_keeps_the_last_vote_if_the_other_voter_does_not_take_over():
    world = three_voters(closed=[0])
    world.hold = lambda _sender, _receiver, message: isinstance(message, TakeOver)
    ask(world, commands.RemoveMember(world.hosts[2].node_id))
    world.run_for(20)
    assert led(world).agent.ledger.voters == {world.hosts[0].node_id}
