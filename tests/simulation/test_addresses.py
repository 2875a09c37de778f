"""Tests that all members reach each other when addresses change, are unreachable, or lead to another machine."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core.effects import Effect, Publish, Send
from meshcron.formats import messages
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.network import LAN, Card, containers

NEW_LEADER_S = 0.6
"""The time limit from the death of the leader's process to the election of the next leader."""

BACK_S = 5.0
"""The time limit for a member to reconnect after an address change, which its agent may notice two seconds late."""


def wait_until_connected(world: Cluster, seconds: float = BACK_S) -> None:
    """Wait until all agents reach each other."""
    whole = world.run_until(lambda: all_reach_each_other(world), seconds)
    assert whole, f"not all reach each other after {seconds} s:\n{world.describe()}"


def all_reach_each_other(world: Cluster) -> bool:
    """Whether every agent is in one cluster and hears every other one."""
    agents = [host.agent for host in world.hosts if host.is_up]
    one_cluster = len({agent.cluster for agent in agents}) == 1 and all(agent.cluster for agent in agents)
    return one_cluster and all(
        host.agent.is_heard(other.node_id, host.now()) for host in world.hosts for other in world.hosts
    )


def add_without_mdns(world: Cluster, count: int) -> list[Host]:
    """Add machines with the default ports and no mDNS. All others get the first one's address with `--join`."""
    hosts = [world.add() for _ in range(count)]
    for host in hosts:
        host.has_mdns, host.keeps_ports = False, True
    for host in hosts[1:]:
        host.joins = (hosts[0].cards[0].address,)
    return hosts


def start_all(world: Cluster, seconds: float = 10) -> Cluster:
    """Start all agents, and wait until they reach each other."""
    for host in world.hosts:
        if not host.is_up:
            host.start()
    wait_until_connected(world, seconds)
    return world


@pytest.mark.parametrize("seed", range(5))
def test_members_that_joined_through_the_same_agent_find_each_other(seed: int) -> None:
    """Three agents run without mDNS, and two of them join through the first. The leader sends every new member's
    address to all members. So when the leader is killed, the other two can elect a new leader at once."""
    world = Cluster(seed)
    add_without_mdns(world, 3)
    start_all(world, 5)
    assert world.run_until(lambda: (one := world.leader()) is not None and len(one.agent.ledger.voters) == 3, 20)
    dead = world.leader()
    assert dead is not None
    dead.crash()
    assert world.run_until(lambda: world.leader() is not None, NEW_LEADER_S), world.describe()


def test_a_restarted_member_learns_all_addresses_from_its_peers() -> None:
    """A member restarts without mDNS, and knows no other member's address. Its peers still know its address. They
    notice that it cannot reach them, and send it their addresses."""
    world = Cluster(11)
    # All others joined through this member, so it has no `--join` address itself.
    first = add_without_mdns(world, 4)[0]
    start_all(world)
    first.crash()
    world.run_for(0.5)
    first.start()
    wait_until_connected(world)


def test_the_member_list_is_sent_again_if_a_restarted_member_did_not_receive_it() -> None:
    """A restarted member needs the member list to learn the addresses of its peers. The network drops every such list
    for two seconds. The member still reconnects afterwards."""
    world = Cluster(21)
    first = add_without_mdns(world, 4)[0]
    start_all(world)
    world.run_for(3)  # a member that has missed a membership change would get the list for that reason
    first.crash()
    world.run_for(0.5)
    world.tap = lambda _host, effect: isinstance(effect, Send) and isinstance(effect.message, messages.RosterNews)
    first.start()
    world.run_for(2)
    world.tap = None
    wait_until_connected(world)


def test_a_cluster_forms_when_each_machine_advertises_docker0_first() -> None:
    """Two machines on one switch both advertise docker0 at 172.17.0.1 as their first address. They still form one
    cluster."""
    world = Cluster(12)
    for at in range(2):
        host = world.add()
        host.cards = containers(at), Card(LAN, f"192.168.1.{at}")
    start_all(world)


def test_a_cluster_forms_when_each_first_address_is_unreachable() -> None:
    """Each machine's first address is on a network that the others cannot reach, and `--join` names a LAN address. All
    members connect."""
    world = Cluster(13)
    hosts = add_without_mdns(world, 3)
    for at, host in enumerate(hosts):
        host.cards = Card(f"camera network {at}", f"10.0.{at}.1"), Card(LAN, f"192.168.1.{at}")
        host.joins = ("192.168.1.0",) if at else ()
    start_all(world)


def test_machines_with_the_same_address_on_different_networks_all_connect() -> None:
    """Two machines have the same address on two networks. A third machine, on both networks, distinguishes them by
    their keys."""
    world = Cluster(14)
    one, other, between = world.add(), world.add(), world.add()
    one.cards = Card("left", "10.0.0.5"), Card(LAN, "192.168.1.1")
    other.cards = Card("right", "10.0.0.5"), Card(LAN, "192.168.1.2")
    between.cards = Card("left", "10.0.0.7"), Card("right", "10.0.0.8"), Card(LAN, "192.168.1.3")
    start_all(world)


def test_a_member_reconnects_after_its_network_adapter_is_plugged_in_again() -> None:
    """A member whose adapter was unplugged reconnects automatically, both with its old address and with a new one."""
    world = Cluster(15)
    hosts = add_without_mdns(world, 3)
    start_all(world)
    for address in (hosts[1].cards[0].address, "192.168.1.77"):
        hosts[1].plug()
        world.run_for(8)
        assert not all_reach_each_other(world)
        hosts[1].plug(Card(LAN, address))
        wait_until_connected(world)


@pytest.mark.slow
def test_members_reconnect_when_their_addresses_change_one_by_one() -> None:
    """A new router's DHCP gives each of five machines a new address in turn. Without mDNS, each machine sends its new
    address to the others, so no operator is needed."""
    world = Cluster(16)
    hosts = add_without_mdns(world, 5)
    start_all(world)
    for at, host in enumerate(hosts):
        host.plug(Card(LAN, f"10.1.1.{at}"))
        world.run_for(3)
    wait_until_connected(world)


@pytest.mark.parametrize("seed", range(3))
def test_members_reconnect_when_all_addresses_change_at_once(seed: int) -> None:
    """A new router gives every machine a new address, which breaks all connections. Each agent announces its new
    address, and the others connect to it at once. They do not wait until the member counts as failed."""
    world = Cluster(18 + seed)
    hosts = [world.add() for _ in range(5)]
    start_all(world)
    for at, host in enumerate(hosts):
        host.plug(Card(LAN, f"10.1.1.{at}"))
    world.run_for(2)  # until then, every member still counts as heard
    wait_until_connected(world, BACK_S - 2)


def test_members_reconnect_after_two_machines_swap_addresses() -> None:
    """DHCP gives two machines each other's address. Neither is mistaken for the other."""
    world = Cluster(17)
    hosts = add_without_mdns(world, 4)
    start_all(world)
    one, other = hosts[1].cards, hosts[2].cards
    hosts[1].plug(*other)
    hosts[2].plug(*one)
    wait_until_connected(world)


def test_a_member_that_advertises_a_dns_name_is_reached_at_its_new_address() -> None:
    """With `advertise = "web1.lan"`, peers resolve the name again after the machine's address has changed."""
    world = Cluster(18)
    hosts = add_without_mdns(world, 3)
    hosts[1].names, hosts[1].cards = ("web1.lan",), (Card(LAN, "192.168.1.5"),)
    world.dns["web1.lan"] = "192.168.1.5"
    start_all(world)
    hosts[1].plug(Card(LAN, "192.168.1.6"))
    world.dns["web1.lan"] = "192.168.1.6"
    wait_until_connected(world)


def test_a_worker_announces_an_address_that_changed_during_a_partition() -> None:
    """A worker gets a new address during a network partition, and mDNS is off. After the partition, its peers still try
    the old address. The worker must send them the new one."""
    world = Cluster(24)
    hosts = add_without_mdns(world, 3)
    worker = world.add(can_vote=False)
    worker.has_mdns, worker.keeps_ports, worker.joins = False, True, (hosts[0].cards[0].address,)
    start_all(world)
    world.split([worker])
    worker.plug(Card(LAN, "192.168.1.9"))
    world.run_for(5)
    # The worker now hears its peers, so it does not search for them.
    world.heal()
    wait_until_connected(world, 15)


def hide_unheard_members(host: Host, effect: Effect) -> bool:
    """A tap that removes from each heartbeat the members that its sender does not hear."""
    message = effect.message if isinstance(effect, Send | Publish) else None
    if not isinstance(message, messages.Heartbeat) or not message.unheard:
        return False
    host.performer.do(replace(effect, message=replace(message, unheard=())))
    return True


def test_members_learn_all_addresses_from_the_leader_without_asking() -> None:
    """The leader sends the member list whenever an agent joins. That list alone must be enough for all members to
    connect, even if none reports that it lacks an address."""
    # The seeds vary the order of the messages.
    for seed in range(5):
        world = Cluster(seed)
        hosts = add_without_mdns(world, 3)
        world.tap = hide_unheard_members
        hosts[0].start()
        assert world.run_until(lambda: world.leader() is hosts[0], 5)  # noqa: B023 - the lambda is called within this iteration
        hosts[1].start()
        world.run_for(3)
        start_all(world, 3)
