"""An agent is ready only while the leader can connect to it, and it can connect to the leader."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.formats.messages import AnyHeartbeat
from tests.simulation.scenes import follower, formed_cluster, led, standing

REMEDY = "a firewall may block the connection. Try: meshcron doctor"


def with_worker(seed):
    world = formed_cluster(seed)
    worker = world.add(can_vote=False)
    worker.start()
    assert world.run_until(lambda: standing(worker).why_not_ready() is None, 10)
    world.run_for(1)
    return world, worker


def block_heartbeats(world, sender, receiver=None):
    """Act as a firewall in front of the sender's publish port."""
    world.hold = lambda source, target, message: (
        source is sender and receiver in (None, target) and isinstance(message, AnyHeartbeat)
    )


def reasons(world, host, seconds):
    """Return every response of `/ready` within this time."""
    seen = set()
    world.run_until(lambda: seen.add(standing(host).why_not_ready()), seconds)
    return seen


@pytest.mark.parametrize("role", ["voter", "worker"])
def test_a_machine_that_the_leader_does_not_hear_is_not_ready(role):
    """The machine still receives the leader's messages, but gets no runs."""
    world, worker = with_worker(1)
    host = worker if role == "worker" else follower(world)
    block_heartbeats(world, host)
    world.run_for(8)
    port = host.endpoint.pub_port
    expected = f"the leader ({led(world).name}) cannot connect to this machine on TCP port {port}; {REMEDY}"
    assert reasons(world, host, 5) == {expected}
    world.hold = None
    assert world.run_until(lambda: standing(host).why_not_ready() is None, 2)


def test_a_new_machine_that_the_leader_does_not_hear_is_never_ready():
    world = formed_cluster(2)
    newcomer = world.add()
    block_heartbeats(world, newcomer)
    newcomer.start()
    assert None not in reasons(world, newcomer, 10)
    assert "cannot connect to this machine" in standing(newcomer).why_not_ready()


def test_a_machine_whose_mesh_port_the_leader_cannot_reach_is_not_ready():
    """The leader receives the worker's heartbeats. The leader's own heartbeats report that it has no connection for
    sending orders to the worker."""
    world, worker = with_worker(3)
    publish = world.transport.publish

    def with_unreached(source, topic, message):
        is_beat = isinstance(message, AnyHeartbeat)
        publish(source, topic, replace(message, unreached=(worker.node_id,)) if is_beat else message)

    world.transport.publish = with_unreached
    world.run_for(8)
    assert (
        f"cannot connect to this machine on TCP port {worker.endpoint.mesh_port};" in standing(worker).why_not_ready()
    )


def test_a_voter_is_not_ready_if_it_gets_log_entries_but_no_heartbeats_from_the_leader():
    """The leader publishes its heartbeats and some of its orders on one connection. A voter that gets no heartbeats
    would also miss those orders."""
    world = formed_cluster(4)
    host, leader = follower(world), led(world)
    block_heartbeats(world, leader, host)
    world.run_for(8)
    expected = f"this machine cannot connect to the leader ({leader.name}) on TCP port {leader.endpoint.pub_port}"
    assert standing(host).why_not_ready() == f"{expected}; {REMEDY}"


def test_a_worker_stays_ready_if_the_leader_misses_its_heartbeats_only_briefly():
    """A worker's heartbeats are blocked for three seconds, four times over. The worker reports that it is ready
    throughout."""
    world, worker = with_worker(5)
    for _ in range(4):
        block_heartbeats(world, worker)
        assert reasons(world, worker, 3) == {None}
        world.hold = None
        assert reasons(world, worker, 1) == {None}


def test_a_worker_is_not_ready_while_a_firewall_blocks_its_heartbeat_port():
    """A firewall blocks the port on which a worker publishes its heartbeats. The worker falls back to sending some
    heartbeats directly to the leader. It must still report that it is not ready."""
    world, worker = with_worker(6)
    publish = world.transport.publish

    def through_firewall(source, topic, message):
        if not isinstance(message, AnyHeartbeat):
            publish(source, topic, message)
        elif source is not worker:
            publish(source, topic, replace(message, unsubscribed=(worker.node_id,)))

    world.transport.publish = through_firewall
    world.run_for(8)
    assert None not in reasons(world, worker, 10)


def test_delayed_heartbeats_do_not_make_a_machine_ready_while_the_leader_cannot_hear_it():
    world = formed_cluster(7)
    host, leader = follower(world), led(world)
    block_heartbeats(world, host)
    world.run_for(8)
    world.hold = lambda source, _, message: source in (host, leader) and isinstance(message, AnyHeartbeat)
    seen = reasons(world, host, 2)
    block_heartbeats(world, host)
    assert None not in seen | reasons(world, host, 3)


def test_a_former_leader_is_ready_without_waiting_for_a_heartbeat_from_the_new_leader():
    """A leader is cut off from the network, and is replaced. When it reconnects, it gets the new leader's log entries
    before any heartbeat. Those entries are enough to make it ready."""
    world = formed_cluster(8)
    former = led(world)
    world.split([former])
    world.run_for(3)
    world.heal()
    world.hold = lambda _, target, message: target is former and isinstance(message, AnyHeartbeat)
    assert world.run_until(lambda: standing(former).why_not_ready() is None, 1)
