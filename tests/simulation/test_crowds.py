"""Large clusters: what an idle member says, and what a busy machine does to a crowd. Each test is a short story."""

from __future__ import annotations

from collections import Counter

import pytest

from meshcron.core import effects
from meshcron.core.agent import Agent
from meshcron.formats import messages
from tests.simulation.builds import Older, install
from tests.simulation.cluster import Cluster, Host
from tests.simulation.scenes import grown, led, voters_are

SECONDS = 8


class Ears:
    """Counts what the agents of a cluster send."""

    def __init__(self, world: Cluster) -> None:
        self.heartbeats: Counter[str] = Counter()
        self.knocks = 0
        publish, knock = world.publish, world.knock

        def published(source: Host, topic: str, message: messages.Message) -> None:
            self.heartbeats[source.name] += isinstance(message, messages.AnyHeartbeat)
            publish(source, topic, message)

        def knocked(source: Host, effect: effects.SendJoinRequest) -> None:
            self.knocks += 1
            knock(source, effect)

        world.publish, world.knock = published, knocked  # type: ignore[method-assign]


def a_second(ears: Ears, hosts: list[Host]) -> set[int]:
    """Heartbeats a second, rounded, of each of these agents."""
    return {round(ears.heartbeats[host.name] / SECONDS) for host in hosts}


@pytest.mark.slow
@pytest.mark.parametrize(("build", "rarely"), [(Agent, 1), (Older, 4)])
def test_only_the_leader_of_many_sends_heartbeats_often(build: type[Agent], rarely: int) -> None:
    """Twelve idle agents: the leader sends four heartbeats a second, the others one. Beside an agent of the first
    release all send four, because that agent suspects whoever is silent for a second."""
    world = grown(91, 12)
    others = [host for host in world.hosts if host is not led(world)]
    install(others[0], build)
    world.run_for(4)
    ears = Ears(world)
    world.run_for(SECONDS)
    assert a_second(ears, [led(world)]) == {4}
    assert a_second(ears, others[1:]) == {rarely}
    assert not led(world).agent.ring.failed


@pytest.mark.slow
def test_a_new_member_of_many_is_quiet_before_it_hears_the_leader() -> None:
    """An overloaded leader is slow to connect, and more heartbeats would keep it overloaded."""
    world = grown(90, 12)
    new = world.add()
    world.hold = lambda _source, target, _message: target is new
    new.start()
    assert world.run_until(lambda: len(new.known) == 13, 5)
    ears = Ears(world)
    world.run_for(SECONDS)
    assert a_second(ears, [new]) == {1}


def test_a_member_that_sends_heartbeats_rarely_fails_soon_after_its_machine_dies() -> None:
    """Its power goes, and no connection closes."""
    world = grown(92, 12)
    leader = led(world)
    dead = next(host for host in world.hosts if host.node_id not in leader.agent.known.log_holders())
    world.run_for(2)
    world.split([dead], [host for host in world.hosts if host is not dead])
    assert world.run_until(lambda: dead.node_id in leader.agent.ring.failed, 3)


@pytest.mark.slow
def test_a_member_of_many_is_logged_as_offline_when_it_exits_or_stays_silent() -> None:
    world = grown(89, 12)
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
def test_a_busy_machine_keeps_its_leader() -> None:
    """Twelve agents on a machine that something else loads: every message takes up to a second. There are a few
    elections until the voters wait for long enough, then none."""
    world = grown(93, 12)
    world.weather.delay_us = (200_000, 1_000_000)
    world.run_for(20)
    leader = led(world, 20)
    term = leader.agent.ledger.term
    world.run_for(60)
    assert (led(world), leader.agent.ledger.term) == (leader, term)


@pytest.mark.slow
def test_nobody_looks_for_members_that_are_only_late() -> None:
    """All messages take two seconds, so for a moment nobody hears anybody. A knock costs both sides milliseconds: many
    of them would keep a busy machine busy."""
    world = grown(94, 12)
    world.run_for(20)
    ears = Ears(world)
    world.weather.delay_us = (2_000_000, 2_000_001)
    world.run_for(5)
    assert ears.knocks == 0


def crowd(seed: int, count: int, pause_s: float, voters: int, expect: int = 0) -> tuple[Cluster, Ears]:
    """Start agents `pause_s` apart, and wait until all know each other. The first `voters` are eligible to vote."""
    world = Cluster(seed)
    ears = Ears(world)
    for number in range(count):
        host = world.add(can_vote=number < voters)
        host.expect = expect
        host.start()
        world.run_for(pause_s)
    assert world.run_until(lambda: all(len(host.known) == count for host in world.hosts), 20), world.describe()
    world.run_for(2)
    return world, ears


@pytest.mark.slow
@pytest.mark.parametrize(("pause_s", "voters"), [(0, 40), (0, 3), (0.1, 40)])
def test_a_crowd_forms_with_few_join_requests_for_each_agent(pause_s: float, voters: int) -> None:
    """Forty agents need fewer requests than there are pairs, form only one cluster, and raise no alarm."""
    world, ears = crowd(95, 40, pause_s, voters)
    assert ears.knocks < 40 * 39
    assert not world.lost_disks, "a second cluster was formed and dissolved"
    assert not world.alarms


@pytest.mark.slow
def test_the_leader_of_a_crowd_outlasts_a_sudden_stall() -> None:
    """The lease of a small cluster would expire."""
    world, _ = crowd(99, 55, 0, 3)
    voters_are(world, 3)
    world.run_for(1)
    leader = led(world)
    term = leader.agent.ledger.term
    leader.pause(700_000)
    world.run_for(3)
    assert (led(world), leader.agent.ledger.term, world.alarms["stepped_down"]) == (leader, term, 0)


@pytest.mark.slow
def test_a_crowd_that_expects_all_its_agents_forms() -> None:
    """No agent contacts all others, but all contact the one that forms the cluster."""
    crowd(96, 30, 0, 3, expect=30)


@pytest.mark.slow
def test_two_crowds_merge_when_a_partition_ends() -> None:
    """Half of the members have no log, so they do not receive the entry that dissolves their cluster."""
    world = Cluster(97)
    hosts = [world.add() for _ in range(20)]
    world.split(hosts[:10], hosts[10:])
    for host in hosts:
        host.start()
    assert world.run_until(lambda: all(len(host.known) == 10 for host in hosts), 20)
    world.heal()
    assert world.run_until(lambda: all(host.is_up and len(host.known) == 20 for host in hosts), 20), world.describe()


@pytest.mark.slow
def test_workers_follow_a_dissolved_crowd_whose_voter_has_new_ports() -> None:
    """Only the machine of the old voter can reveal the dissolution, so the workers contact it before the others."""
    world = Cluster(94)
    hosts = [world.add(can_vote=number % 16 == 0) for number in range(32)]
    world.split(hosts[:16], hosts[16:])
    for host in hosts:
        host.start()
    assert world.run_until(lambda: all(len(host.known) == 16 for host in hosts), 20)
    world.heal()
    assert world.run_until(lambda: any(len(host.known) > 16 for host in hosts), 30)
    assert world.run_until(lambda: all(host.is_up and len(host.known) == 32 for host in hosts), 15), world.describe()


def test_a_lagging_member_does_not_tell_a_new_member_that_it_was_removed() -> None:
    world = grown(98, 3)
    lagging = world.add()
    lagging.start()
    assert world.run_until(lambda: len(lagging.known) == 4, 5)
    world.run_for(1)
    world.hold = lambda _source, target, _message: target is lagging
    world.tap = lambda host, effect: host is lagging and isinstance(effect, effects.SendJoinRequest)
    new = world.add()
    new.start()
    world.run_for(3)
    assert (len(new.known), len(lagging.known)) == (5, 4)
    assert not world.alarms["refused"]
