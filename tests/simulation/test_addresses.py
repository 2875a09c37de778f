"""Machines with several addresses, of which some lead nowhere or to another machine: all members reach each other."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core.effects import Effect, Publish, Send
from meshcron.formats import messages
from tests.simulation.cluster import Cluster, Host
from tests.simulation.network import LAN, Card, containers

NEW_LEADER_S = 0.6
"""From the death of a leader's process to the next leader."""

BACK_S = 5.0
"""So soon a member is back after its addresses changed: its agent may notice that two seconds late."""


def meet(world: Cluster, seconds: float = BACK_S) -> None:
    """Wait until all reach each other."""
    whole = world.run_until(lambda: all_reach_each_other(world), seconds)
    assert whole, f"not all reach each other after {seconds} s:\n{world.describe()}"


def all_reach_each_other(world: Cluster) -> bool:
    """Whether every agent is in one cluster and hears every other one."""
    agents = [host.agent for host in world.hosts if host.is_up]
    one_cluster = len({agent.cluster for agent in agents}) == 1 and all(agent.cluster for agent in agents)
    return one_cluster and all(
        host.agent.is_heard(other.node_id, host.now()) for host in world.hosts for other in world.hosts
    )


def unlisted(world: Cluster, count: int) -> list[Host]:
    """Machines without mDNS, on the default ports: the first is named to all others with `--join`."""
    hosts = [world.add() for _ in range(count)]
    for host in hosts:
        host.has_mdns, host.keeps_ports = False, True
    for host in hosts[1:]:
        host.joins = (hosts[0].cards[0].address,)
    return hosts


def started(world: Cluster, seconds: float = 10) -> Cluster:
    """All agents run, and reach each other."""
    for host in world.hosts:
        if not host.is_up:
            host.start()
    meet(world, seconds)
    return world


@pytest.mark.parametrize("seed", range(5))
def test_two_members_that_know_only_the_first_find_each_other(seed: int) -> None:
    """Three agents with --no-mdns, the second and third with `--join FIRST`: the leader tells everybody where a
    newcomer is. So after `kill -9` of the leader the others elect the next one at once."""
    world = Cluster(seed)
    unlisted(world, 3)
    started(world, 5)
    assert world.run_until(lambda: (one := world.leader()) is not None and len(one.agent.ledger.voters) == 3, 20)
    dead = world.leader()
    assert dead is not None
    dead.crash()
    assert world.run_until(lambda: world.leader() is not None, NEW_LEADER_S), world.describe()


def test_a_member_that_forgot_all_addresses_is_told_them() -> None:
    """The one machine that all others named with --join starts again: it knows nobody's address, and hears nobody. The
    others are connected to it, see that, and tell it."""
    world = Cluster(11)
    first = unlisted(world, 4)[0]
    started(world)
    first.crash()
    world.run_for(0.5)
    first.start()
    meet(world)


def test_a_member_to_which_the_leader_s_word_got_lost_is_told_again() -> None:
    """As above, and nothing that the leader tells of the members arrives for two seconds."""
    world = Cluster(21)
    first = unlisted(world, 4)[0]
    started(world)
    first.crash()
    world.run_for(0.5)
    world.tap = lambda _host, effect: isinstance(effect, Send) and isinstance(effect.message, messages.RosterNews)
    first.start()
    world.run_for(2)
    world.tap = None
    meet(world)


def test_a_container_network_that_is_older_than_the_network_card() -> None:
    """Two machines on one switch, both with docker0 at 172.17.0.1, which each names first: one cluster."""
    world = Cluster(12)
    for at in range(2):
        host = world.add()
        host.cards = containers(at), Card(LAN, f"192.168.1.{at}")
    started(world)


def test_a_card_on_another_network_comes_first() -> None:
    """The machine's first address leads nowhere from the others, and `--join` names the right one: it is alive."""
    world = Cluster(13)
    hosts = unlisted(world, 3)
    for at, host in enumerate(hosts):
        host.cards = Card(f"camera network {at}", f"10.0.{at}.1"), Card(LAN, f"192.168.1.{at}")
        host.joins = ("192.168.1.0",) if at else ()
    started(world)


def test_an_address_that_leads_to_another_machine() -> None:
    """Two machines have the same address on two networks. A third one, on both, tells them apart by their keys."""
    world = Cluster(14)
    one, other, between = world.add(), world.add(), world.add()
    one.cards = Card("left", "10.0.0.5"), Card(LAN, "192.168.1.1")
    other.cards = Card("right", "10.0.0.5"), Card(LAN, "192.168.1.2")
    between.cards = Card("left", "10.0.0.7"), Card("right", "10.0.0.8"), Card(LAN, "192.168.1.3")
    started(world)


def test_a_usb_adapter_is_unplugged_and_plugged_in_again() -> None:
    """The member comes back by itself, with the same address and with another one."""
    world = Cluster(15)
    hosts = unlisted(world, 3)
    started(world)
    for address in (hosts[1].cards[0].address, "192.168.1.77"):
        hosts[1].plug()
        world.run_for(8)
        assert not all_reach_each_other(world)
        hosts[1].plug(Card(LAN, address))
        meet(world)


@pytest.mark.slow
def test_every_address_of_five_agents_changes() -> None:
    """The router was replaced, and its DHCP gives each of five machines another address, one after the other: whoever
    has moved tells the others, and no operator is needed."""
    world = Cluster(16)
    hosts = unlisted(world, 5)
    started(world)
    for at, host in enumerate(hosts):
        host.plug(Card(LAN, f"10.1.1.{at}"))
        world.run_for(3)
    meet(world)


@pytest.mark.parametrize("seed", range(3))
def test_all_addresses_change_at_once(seed: int) -> None:
    """The router was replaced. Each machine announces its new address while all connections are dead, and the others
    ask there at once instead of waiting until they take the member for gone."""
    world = Cluster(18 + seed)
    hosts = [world.add() for _ in range(5)]
    started(world)
    for at, host in enumerate(hosts):
        host.plug(Card(LAN, f"10.1.1.{at}"))
    world.run_for(2)  # before that, nobody is silent for long enough to be missed
    meet(world, BACK_S - 2)


def test_addresses_are_exchanged_among_machines() -> None:
    """DHCP gives two machines each other's address: neither is taken for the other."""
    world = Cluster(17)
    hosts = unlisted(world, 4)
    started(world)
    one, other = hosts[1].cards, hosts[2].cards
    hosts[1].plug(*other)
    hosts[2].plug(*one)
    meet(world)


def test_a_machine_that_is_known_by_name_changes_its_address() -> None:
    """`advertise = "web1.lan"`: whoever dials looks the name up, also after its address has changed."""
    world = Cluster(18)
    hosts = unlisted(world, 3)
    hosts[1].names, hosts[1].cards = ("web1.lan",), (Card(LAN, "192.168.1.5"),)
    world.dns["web1.lan"] = "192.168.1.5"
    started(world)
    hosts[1].plug(Card(LAN, "192.168.1.6"))
    world.dns["web1.lan"] = "192.168.1.6"
    meet(world)


def test_a_worker_that_moved_while_nobody_heard_it_tells_where_it_is() -> None:
    """It hears the others, so it does not look for them. They dial where it was, and there is no mDNS to tell them."""
    world = Cluster(24)
    hosts = unlisted(world, 3)
    worker = world.add(can_vote=False)
    worker.has_mdns, worker.keeps_ports, worker.joins = False, True, (hosts[0].cards[0].address,)
    started(world)
    world.split([worker])
    worker.plug(Card(LAN, "192.168.1.9"))
    world.run_for(5)
    world.heal()
    meet(world, 15)


def as_in_the_first_release(message: messages.Message) -> messages.Message:
    """A message without the fields that say more of addresses than the first release does."""
    match message:
        case messages.Heartbeat():
            return replace(message, profile=replace(message.profile, addresses=()), unheard=())
        case messages.RosterNews():
            return replace(message, members=tuple(replace(one, addresses=(), incarnation=0) for one in message.members))
        case _:
            return message


def say_it_in_old_words(host: Host, effect: Effect) -> bool:
    """Have every message leave as an agent of the first release says it."""
    if not isinstance(effect, Send | Publish):
        return False
    said = replace(effect, message=as_in_the_first_release(effect.message))
    if said == effect:
        return False
    host.do(said)
    return True


def test_agents_of_the_first_release_learn_all_addresses_from_the_leader() -> None:
    """They have no word for members that they do not hear, and read one address of each member. What the leader sends
    on each admission is enough for them, in whatever order the news of a newcomer arrives."""
    for seed in range(5):
        world = Cluster(seed)
        hosts = unlisted(world, 3)
        world.tap = say_it_in_old_words
        hosts[0].start()
        assert world.run_until(lambda: world.leader() is hosts[0], 5)  # noqa: B023 - it is asked at once
        hosts[1].start()
        world.run_for(3)
        started(world, 3)


def test_an_agent_of_the_first_release_that_missed_the_news_is_told_again() -> None:
    """What the leader sent on the admission did not arrive. After ten seconds the agent suspects the member that it
    never heard, and whoever hears that member tells where it is."""
    world = Cluster(22)
    hosts = unlisted(world, 3)
    hosts[0].start()
    hosts[1].start()
    world.run_for(5)

    def lose_the_news(host: Host, effect: Effect) -> bool:
        news = isinstance(effect, Send) and isinstance(effect.message, messages.RosterNews)
        return news or say_it_in_old_words(host, effect)

    world.tap = lose_the_news
    hosts[2].start()
    world.run_for(5)
    assert not all_reach_each_other(world)
    world.tap = say_it_in_old_words
    meet(world, 15)
