"""Tests large clusters: their heartbeat and join traffic, and their stability on overloaded machines."""

from __future__ import annotations

from collections import Counter

import pytest

from meshcron.core import effects
from meshcron.core.agent import Agent
from meshcron.core.ledger.election_timeout import idle_timeout_for, lease_for
from meshcron.core.timing import LAN
from meshcron.formats import messages
from tests.simulation.builds import install
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import formed_cluster, led, voters_are

SECONDS = 8


class MessageCounter:
    """Counts the heartbeats and join requests that the agents of a cluster send."""

    def __init__(self, world: Cluster) -> None:
        self.heartbeats: Counter[str] = Counter()
        self.join_requests = 0
        publish, send_join_request = world.transport.publish, world.transport.send_join_request

        def published(source: Host, topic: str, message: messages.Message) -> None:
            self.heartbeats[source.name] += isinstance(message, messages.AnyHeartbeat)
            publish(source, topic, message)

        def count_join_request(source: Host, effect: effects.SendJoinRequest) -> None:
            self.join_requests += 1
            send_join_request(source, effect)

        world.transport.publish, world.transport.send_join_request = published, count_join_request  # type: ignore[method-assign]


def heartbeat_rates(counter: MessageCounter, hosts: list[Host]) -> set[int]:
    """Return the distinct heartbeat rates of these agents, per second and rounded."""
    return {round(counter.heartbeats[host.name] / SECONDS) for host in hosts}


@pytest.mark.slow
def test_only_the_leader_of_a_large_cluster_sends_frequent_heartbeats() -> None:
    """In an idle cluster of twelve, the leader sends four heartbeats a second, and each other agent sends one."""
    world = formed_cluster(91, 12)
    others = [host for host in world.hosts if host is not led(world)]
    install(others[0], Agent)
    world.run_for(4)
    counter = MessageCounter(world)
    world.run_for(SECONDS)
    assert heartbeat_rates(counter, [led(world)]) == {4}
    assert heartbeat_rates(counter, others[1:]) == {1}
    assert not led(world).agent.ring.failed


@pytest.mark.slow
def test_a_new_member_of_a_large_cluster_starts_at_the_low_heartbeat_rate() -> None:
    """A new member sends one heartbeat a second even before it hears the leader. An overloaded leader is slow to
    connect, and more heartbeats would keep it overloaded."""
    world = formed_cluster(90, 12)
    new = world.add()
    world.hold = lambda _source, target, _message: target is new
    new.start()
    assert world.run_until(lambda: len(new.connections.known) == 13, 5)
    counter = MessageCounter(world)
    world.run_for(SECONDS)
    assert heartbeat_rates(counter, [new]) == {1}


def test_a_power_failure_is_detected_soon_despite_the_low_heartbeat_rate() -> None:
    """A member of a large cluster loses power, so no connection closes. The leader marks it as failed within 3 s."""
    world = formed_cluster(92, 12)
    leader = led(world)
    dead = next(host for host in world.hosts if host.node_id not in leader.agent.known.log_holders())
    world.run_for(2)
    world.split([dead], [host for host in world.hosts if host is not dead])
    assert world.run_until(lambda: dead.node_id in leader.agent.ring.failed, 3)


@pytest.mark.slow
def test_a_large_cluster_logs_a_member_as_offline_when_it_exits_or_stays_silent() -> None:
    world = formed_cluster(89, 12)
    leader = led(world)
    killed, slow, dead = [host for host in world.hosts if host.node_id not in leader.agent.known.log_holders()][:3]

    def offline() -> list[str]:
        return [line.split()[-1] for line in leader.log if line.startswith("machine is offline")]

    killed.crash()
    slow.pause(20_000_000)
    world.split([dead])
    world.run_for(25)
    assert offline() == [killed.name]
    world.run_for(25)
    assert offline() == [killed.name, dead.name]


@pytest.mark.slow
def test_leadership_stabilizes_when_all_messages_are_slow() -> None:
    """Twelve agents share an overloaded machine, so every message takes up to a second. Elections may occur until the
    voters have lengthened their timeouts, and then stop."""
    world = formed_cluster(93, 12)
    world.weather.delay_us = (200_000, 1_000_000)
    world.run_for(20)
    leader = led(world, 20)
    term = leader.agent.ledger.term
    world.run_for(60)
    assert (led(world), leader.agent.ledger.term) == (leader, term)


@pytest.mark.slow
def test_delayed_heartbeats_trigger_no_join_requests() -> None:
    """All messages suddenly take two seconds, so every member is briefly silent. No agent sends join requests: each
    costs both sides milliseconds, and many would keep a busy machine overloaded."""
    world = formed_cluster(94, 12)
    world.run_for(20)
    counter = MessageCounter(world)
    world.weather.delay_us = (2_000_000, 2_000_001)
    world.run_for(5)
    assert counter.join_requests == 0


def crowd(seed: int, count: int, pause_s: float, voters: int, expect: int = 0) -> tuple[Cluster, MessageCounter]:
    """Start agents `pause_s` apart, and wait until all know each other. The first `voters` are eligible to vote."""
    world = Cluster(seed)
    counter = MessageCounter(world)
    for number in range(count):
        host = world.add(can_vote=number < voters)
        host.expect = expect
        host.start()
        world.run_for(pause_s)
    assert world.run_until(lambda: all(len(host.connections.known) == count for host in world.hosts), 20), (
        world.describe()
    )
    world.run_for(2)
    return world, counter


@pytest.mark.slow
@pytest.mark.parametrize(("pause_s", "voters"), [(0, 40), (0, 3), (0.1, 40)])
def test_a_large_cluster_forms_with_few_join_requests_per_agent(pause_s: float, voters: int) -> None:
    """Forty agents send fewer join requests than one from each agent to every other. They form only one cluster, and
    raise no alarm."""
    world, counter = crowd(95, 40, pause_s, voters)
    assert counter.join_requests < 40 * 39
    assert not world.lost_disks, "a second cluster was formed and dissolved"
    assert not world.alarms


@pytest.mark.slow
def test_the_leader_of_a_large_cluster_survives_a_short_stall() -> None:
    """The leader of 55 agents is frozen for 0.8 s and stays the leader. In a small cluster its lease would expire."""
    world, _ = crowd(99, 55, 0, 3)
    voters_are(world, 3)
    world.run_for(1)
    leader = led(world)
    term = leader.agent.ledger.term
    lease_until_us = leader.agent.ledger._replication._lease_until_us
    before_us = lease_until_us()
    while lease_until_us() == before_us:  # the stall begins with a whole lease
        world.run_for(0.005)
    assert lease_for(idle_timeout_for(LAN), LAN) < 800_000
    leader.pause(800_000)
    world.run_for(3)
    assert (led(world), leader.agent.ledger.term, world.alarms["stepped_down"]) == (leader, term, 0)


@pytest.mark.slow
def test_a_large_cluster_forms_when_each_agent_waits_to_see_all_the_others() -> None:
    """Thirty agents start with `expect=30`. No agent contacts all others, but all contact the agent that forms the
    cluster."""
    crowd(96, 30, 0, 3, expect=30)


@pytest.mark.slow
def test_two_large_clusters_merge_when_a_partition_ends() -> None:
    """Two clusters of ten agents merge, although half of the members are not replicas and never receive the log entry
    that dissolves their cluster."""
    world = Cluster(97)
    hosts = [world.add() for _ in range(20)]
    world.split(hosts[:10], hosts[10:])
    for host in hosts:
        host.start()
    assert world.run_until(lambda: all(len(host.connections.known) == 10 for host in hosts), 20)
    world.heal()
    assert world.run_until(lambda: all(host.is_up and len(host.connections.known) == 20 for host in hosts), 20), (
        world.describe()
    )


@pytest.mark.slow
def test_workers_follow_their_voter_when_their_cluster_merges_into_another() -> None:
    """Two clusters with one voter each merge, so one voter restarts on new ports. Its workers must find it again,
    because only this voter can tell them about the merge."""
    world = Cluster(94)
    hosts = [world.add(can_vote=number % 16 == 0) for number in range(32)]
    world.split(hosts[:16], hosts[16:])
    for host in hosts:
        host.start()
    assert world.run_until(lambda: all(len(host.connections.known) == 16 for host in hosts), 20)
    world.heal()
    assert world.run_until(lambda: any(len(host.connections.known) > 16 for host in hosts), 30)
    assert world.run_until(lambda: all(host.is_up and len(host.connections.known) == 32 for host in hosts), 15), (
        world.describe()
    )


def test_a_lagging_member_does_not_tell_a_new_member_that_it_was_removed() -> None:
    world = formed_cluster(98, 3)
    lagging = world.add()
    lagging.start()
    assert world.run_until(lambda: len(lagging.connections.known) == 4, 5)
    world.run_for(1)
    world.hold = lambda _source, target, _message: target is lagging
    world.tap = lambda host, effect: host is lagging and isinstance(effect, effects.SendJoinRequest)
    new = world.add()
    new.start()
    world.run_for(3)
    assert (len(new.connections.known), len(lagging.connections.known)) == (5, 4)
    assert not world.alarms["refused"]
