"""Large clusters: a change of the members costs work and traffic linear in their number, and reaches all of them."""

from __future__ import annotations

import cProfile
from collections import Counter

import pytest
from msgspec.structs import replace

from meshcron.core.effects import Effect, Send, SendJoinRequest
from meshcron.domain import commands
from meshcron.formats.messages import RosterChange, RosterNews
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.many_members import SETTLE_SECONDS, Crowd, costs
from tests.simulation.network import LAN, Card
from tests.simulation.scenes import ask, formed_cluster, led

pytestmark = pytest.mark.slow

FEW, MANY = 25, 100
GROWTH_MAX = 1.1 * MANY / FEW


def test_the_traffic_of_a_membership_change_is_linear_in_the_cluster_size() -> None:
    """A voter changes its address, and a member joins. In a cluster of four times the size, this causes four times the
    traffic, not sixteen times."""
    few, many = costs(FEW), costs(MANY)
    for phase in ("move", "join"):
        assert 0 < many[phase].list_bytes <= GROWTH_MAX * few[phase].list_bytes, phase
    assert many["idle"].list_bytes == many["loss"].list_bytes == 0


def calls(count: int) -> int:
    """Return the number of function calls while half of the members fail."""
    crowd = Crowd(count)
    crowd.run(SETTLE_SECONDS)
    with cProfile.Profile() as profile:
        crowd.run(4, crowd.lose_half)
    return sum(one.callcount for one in profile.getstats())


def test_the_work_of_the_leader_is_linear_in_the_cluster_size() -> None:
    """Four times the members cause at most four times the function calls."""
    assert calls(MANY) <= GROWTH_MAX * calls(FEW)


class RosterCounter:
    """Counts the full member lists and the incremental changes sent to each host. Changes to `deaf` are dropped."""

    def __init__(self, world: Cluster, deaf: Host | None = None) -> None:
        self.whole: Counter[str] = Counter()
        self.changes: Counter[str] = Counter()
        self.deaf = deaf
        world.tap = self._tap

    def _tap(self, _: Host, effect: Effect) -> bool:
        match effect:
            case Send(message=RosterNews()):
                self.whole[effect.to] += 1
            case Send(message=RosterChange()):
                self.changes[effect.to] += 1
                return self.deaf is not None and effect.to == self.deaf.node_id
        return False


def twelve(seed: int) -> tuple[Cluster, list[Host]]:
    """An idle cluster of twelve, and its members without a log."""
    world = formed_cluster(seed, 12)
    world.run_for(3)
    return world, [host for host in world.hosts if not host.agent.known.is_replica]


def assert_all_agree(world: Cluster) -> None:
    def records(host: Host) -> list[object]:
        return [replace(one, addresses=()) for one in host.agent.roster()]

    leader = led(world)
    for host in world.hosts:
        if host.is_up and leader.agent.known.member(host.node_id):
            assert records(host) == records(leader), host.name


def test_membership_changes_are_sent_without_the_full_member_list() -> None:
    """Eight machines join, one is removed, and one changes its address. The existing members receive only these
    changes, and never the whole list."""
    world, plain = twelve(1)
    earlier, lists = {host.node_id for host in world.hosts}, RosterCounter(world)
    # The joins come so quickly that heartbeats often show an outdated list.
    for _ in range(8):
        world.add(can_vote=False).start()
        world.run_for(0.5)
    ask(world, commands.RemoveMember(plain[0].name))
    world.run_for(4)
    voter = next(host for host in world.hosts if host.node_id in led(world).agent.ledger.voters - {host.agent.leader})
    voter.plug(Card(LAN, "192.168.1.77"))
    world.run_for(6)
    assert len(led(world).agent.roster()) == 19
    assert_all_agree(world)
    assert not earlier & lists.whole.keys()


def test_a_member_that_missed_a_change_gets_the_full_member_list() -> None:
    """The leader sends two updates of the member list, and one member receives only the second. That member must get
    the whole list, because its own copy is incomplete."""
    world, (deaf, *_) = twelve(2)
    earlier, lists = {host.node_id for host in world.hosts}, RosterCounter(world, deaf)
    deaf.has_mdns = False  # a response to its join request would carry the list too
    world.add(can_vote=False).start()
    assert world.run_until(lambda: lists.changes[deaf.node_id] > 0, 5)
    lists.deaf = None
    world.add(can_vote=False).start()
    world.run_for(5)
    assert len(deaf.agent.roster()) == 14
    assert_all_agree(world)
    assert earlier & lists.whole.keys() == {deaf.node_id}


@pytest.mark.parametrize("role", ["leader", "no replica"])
def test_a_machine_with_a_new_address_sends_join_requests_only_to_replicas(role: str) -> None:
    """A machine announces its new address by sending join requests. Each response contains the whole member list, so
    the machine asks only the replicas. All members still learn the address."""
    world, plain = twelve(5)
    mover, asked = led(world) if role == "leader" else plain[0], set[str]()
    replicas = {host.endpoint.host for host in world.hosts if host not in plain and host is not mover}
    for host in world.hosts:
        host.has_mdns = False

    def note(host: Host, effect: Effect) -> bool:
        if host is mover and isinstance(effect, SendJoinRequest):
            asked.add(effect.host)
        return False

    world.tap = note
    mover.plug(Card(LAN, "192.168.1.77"))
    world.run_for(6)
    assert asked == replicas
    assert_all_agree(world)


def test_a_new_leader_does_not_resend_the_member_list() -> None:
    """The members already have the list from the previous leader."""
    world, _ = twelve(4)
    lists = RosterCounter(world)
    led(world).crash()
    world.run_for(5)
    led(world)
    assert (lists.whole, lists.changes) == ({}, {})
