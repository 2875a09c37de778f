"""An idle cluster sends little and wakes rarely, but still notices every change in time."""

from __future__ import annotations

from collections import Counter
from itertools import pairwise

import pytest

from meshcron.core import events
from meshcron.core.timing import LAN, SLOW
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job
from meshcron.formats.messages import AnyHeartbeat, Heartbeat
from tests.simulation.cluster import Cluster
from tests.simulation.scenes import follower, formed_cluster, led, put, standing, voters_are


def idle(seed, hosts=3):
    world = formed_cluster(seed, hosts)
    put(world, "yearly", "@yearly")
    world.use_tcp()
    world.run_for(3)
    return world


def sent(world, seconds):
    """Count the messages of the next seconds by kind. A published message counts once."""
    counts = Counter()
    send, publish = world.transport.send, world.transport.publish

    def counting(deliver):
        def count(source, to, message):
            counts[type(message).__name__] += 1
            deliver(source, to, message)

        return count

    world.transport.send, world.transport.publish = counting(send), counting(publish)
    world.run_for(seconds)
    world.transport.send, world.transport.publish = send, publish
    return counts


@pytest.mark.parametrize("on_etcd", [False, True])
@pytest.mark.parametrize(("hosts", "heartbeats", "appends"), [(2, 5, 1), (3, 6, 8), (4, 7, 9)])
def test_an_idle_cluster_sends_the_expected_number_of_messages_per_second(hosts, heartbeats, appends, on_etcd):
    world = idle_on_etcd(hosts) if on_etcd else idle(1, hosts)
    counts = sent(world, 20)
    assert counts["Heartbeat"] == pytest.approx(2 * hosts, abs=hosts)
    assert counts["Heartbeat"] + counts["Pulse"] == pytest.approx(20 * heartbeats, abs=hosts)
    assert counts["Append"] == pytest.approx(20 * (4 * (hosts - 1) if on_etcd else appends), abs=hosts)
    assert counts.keys() == {"Heartbeat", "Pulse", "Append", "Appended"}


def idle_on_etcd(hosts):
    world = Cluster(1, on_etcd=True)
    for _ in range(hosts):
        world.add().start()
    voters_are(world, hosts)
    put(world, "yearly", "@yearly")
    world.run_for(3)
    return world


@pytest.mark.parametrize("is_one_off", [False, True])
@pytest.mark.parametrize("hosts", [2, 3])
def test_the_timer_of_an_idle_leader_fires_four_times_a_second(hosts, is_one_off):
    world = idle(2, hosts)
    if is_one_off:
        world.split([follower(world)])
        world.run_for(12)
    leader, times_us = led(world), []

    def give(event, give=leader.give):
        if isinstance(event, events.Woke):
            times_us.append(world.now_us)
        give(event)

    leader.give = give
    world.run_for(10)
    gaps = sum(later - earlier > 1000 for earlier, later in pairwise(times_us))  # a slow clock causes a second event
    assert gaps == pytest.approx(40, abs=3 if is_one_off else 1)


def test_a_tag_change_reaches_the_leader_of_an_idle_cluster_within_400_ms():
    world = idle(3)
    host, ring = follower(world), led(world).agent.ring
    for value in "abcd":
        host.give(events.TagsChanged({"role": value}))
        world.run_for(0.4)
        assert ring.beat_of(host.node_id).profile.tags == {"role": value}


def test_an_agent_that_missed_a_tag_change_requests_a_full_heartbeat():
    world = formed_cluster(4)
    put(world, "yearly", "@yearly")
    world.run_for(1)
    host, leader = follower(world), led(world)
    world.hold = lambda source, _, message: source is host and isinstance(message, Heartbeat)
    host.give(events.TagsChanged({"role": "db"}))
    world.run_for(0.4)
    world.hold = None
    assert leader.agent.ring.beat_of(host.node_id).profile.tags != {"role": "db"}
    for _ in range(15):
        world.run_for(0.1)
        assert not leader.agent.ring.failed
    assert leader.agent.ring.beat_of(host.node_id).profile.tags == {"role": "db"}


def test_an_abbreviated_heartbeat_updates_the_known_clock_times_of_its_sender():
    world = idle(5)
    worker = world.add(can_vote=False)
    worker.start()
    world.run_for(29.5)
    leader = led(world)
    beat = worker.agent.ring.beat_of(leader.node_id)
    age_us = worker.agent.ring.silent_us(leader.node_id, worker.now().boot_us)
    assert beat.wall_us + age_us == pytest.approx(leader.now().wall_us, abs=20_000)
    assert beat.cluster_us + age_us == pytest.approx(leader.agent.clock.cluster_us(leader.now()), abs=20_000)


@pytest.mark.parametrize("timing", [LAN, SLOW], ids=["lan", "slow"])
def test_a_learner_in_an_idle_cluster_does_not_consider_the_leader_lost(timing):
    world = Cluster(7, timing)
    for _ in range(2):
        world.add().start()
    voters_are(world, 1)
    put(world, "yearly", "@yearly")
    world.run_for(10)
    learner = follower(world)
    assert not world.run_until(lambda: learner.agent.ledger.has_lost_leader(learner.now().boot_us), 20)
    assert standing(learner).why_not_ready() is None


@pytest.mark.parametrize("tenths", range(0, 10, 3))
def test_the_only_voter_delays_its_response_to_a_write_briefly_to_wait_for_a_learner(tenths):
    world = idle(8, hosts=2)
    world.run_for(tenths / 10)
    world.split([follower(world)])
    call = world.ask(commands.PutJob(Job(name="probe", schedule="@manually", command="true")))
    world.run_for(0.04)
    assert call not in world.answers
    world.run_for(0.06)
    assert call in world.answers


@pytest.mark.parametrize("tenths", range(10))
def test_promoting_an_idle_learner_to_a_voter_causes_no_election(tenths):
    """An idle learner rarely sends acknowledgments, so its last one can be older than the leader's lease. The leader
    must still stay in charge when that learner becomes a voter."""
    world = idle(9, hosts=2)
    world.run_for(tenths / 10)
    leader = led(world)
    term = leader.agent.ledger.term
    world.add().start()
    voters_are(world, 3)
    assert (led(world), leader.agent.ledger.term) == (leader, term)


def test_a_silent_machine_is_marked_as_failed_within_three_seconds():
    world = idle(10)
    host, ring = follower(world), led(world).agent.ring
    world.split([host])
    assert world.run_until(lambda: host.node_id in ring.failed, 3)


def test_missing_heartbeats_raise_no_clock_disagreement_alarm():
    world = formed_cluster(11)
    world.hold = lambda _, __, message: isinstance(message, AnyHeartbeat)
    world.run_for(5)
    assert not world.alarms["clocks_disagree"]


def test_a_wrong_clock_is_reported_once_even_if_the_member_rarely_sends_heartbeats():
    world = Cluster(12, SLOW)
    for _ in range(2):
        world.add().start()
    voters_are(world, 1)
    put(world, "yearly", "@yearly")
    world.run_for(10)
    follower(world).turn_clock(60 * SECOND_US)
    world.run_for(40)
    assert world.alarms["clock_wrong"] == 1
