"""The majority is lost permanently, and a survivor recovers the cluster."""

from __future__ import annotations

import pytest

from meshcron.core import effects
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.formats import ledger_messages, messages
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import (
    at_end,
    follower,
    led,
    put,
    recover,
    run_now,
    runs_of,
    voters_are,
)


def survivor_of_three(seed: int) -> tuple[Cluster, int, Host, list[Host]]:
    """Start three voters and a worker with a job that runs each second, and crash two voters. Returns the cluster, the
    job's uid, the surviving voter, and the crashed voters."""
    world = Cluster(seed)
    for at in range(3):
        world.add({"role": "web", "at": str(at)})
    world.add({"role": "web", "at": "worker"}, can_vote=False)
    for host in world.hosts:
        host.start()
    voters_are(world, 3)
    world.lasts_us = 1000
    uid = put(world, "tick", concurrency="allow")
    world.run_for(5)
    survivor = follower(world)
    if survivor.node_id not in led(world).agent.ledger.voters:
        survivor = follower(world, 1)
    dead = [host for host in world.hosts if host.can_vote and host is not survivor]
    for host in dead:
        host.crash()
    world.run_for(10)
    assert world.leader() is None
    return world, uid, survivor, dead


def record_leader_messages(world: Cluster, hosts: list[Host]) -> list[messages.Message]:
    """Return a list that collects the orders, appends, vote requests and granted votes that these hosts send from now
    on."""
    sent: list[messages.Message] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        message = getattr(effect, "message", None)
        votes = isinstance(message, ledger_messages.VoteReply) and message.granted
        leads = isinstance(message, messages.Run | ledger_messages.Append | ledger_messages.Vote)
        if message is not None and host in hosts and (votes or leads):
            sent.append(message)
        return False

    world.tap = tap
    return sent


@pytest.mark.slow
def test_after_a_recovery_the_lost_voters_rejoin_as_new_members() -> None:
    """Two of three voters fail, and the cluster is recovered on the third. When the two return, they learn of the new
    generation, quarantine their databases, and join with new node IDs."""
    world, uid, survivor, dead = survivor_of_three(60)
    term, old_ids = survivor.agent.ledger.term, {host.node_id for host in dead}
    recover(survivor)
    assert led(world) is survivor
    assert survivor.agent.ledger.term > term
    assert survivor.agent.ledger.voters == {survivor.node_id}
    put(world, "after", "@every 1h")
    world.run_for(12)
    # The ticks of the outage are recorded as `lost: recovered`.
    assert {one.reason for one in runs_of(world, uid) if one.status is Status.LOST} == {"recovered"}
    assert old_ids & {one.node_id for one in survivor.agent.state.members.values()} == set()

    sent = record_leader_messages(world, dead)
    for host in dead:
        host.start()
    outlived = world.run_until(lambda: not old_ids & {host.node_id for host in dead}, 3)
    assert outlived, f"the old generation lives on\n{world.describe()}"
    # The returning voters neither lead, vote nor schedule.
    assert not sent
    assert world.alarms["outlived"] == 2
    voters_are(world, 3)
    at_end(world)
    assert {host.agent.generation for host in world.hosts} == {survivor.agent.generation}
    assert ledger_messages.generation_number(survivor.agent.generation) == 1


@pytest.mark.slow
def test_a_partitioned_majority_gives_up_leadership_when_it_learns_of_a_recovery() -> None:
    """An operator runs `meshcron recover` on one voter, but the other two were only cut off, and have their own leader.
    When the partition heals, they learn of the new generation and join it. No execution starts twice."""
    world, _, survivor, dead = survivor_of_three(61)
    rest = [host for host in world.hosts if host not in dead]
    world.split(dead, rest)
    for host in dead:
        host.start()
    assert world.run_until(lambda: any(host.agent.leading for host in dead), 10)
    recover(survivor)
    assert world.run_until(lambda: survivor.agent.leading, 5)
    for _ in range(4):
        for host in dead:
            host.crash()
            host.start()
        world.run_for(5)
    # The generation takes precedence over the term.
    terms = [host.agent.ledger.term for host in dead]
    assert min(terms) > survivor.agent.ledger.term, "by their term they would win"
    world.heal()
    assert world.run_until(lambda: all(not host.is_up or not host.agent.leading for host in dead), 20)
    assert world.run_until(lambda: world.alarms["outlived"] == 2, 20), world.describe()
    voters_are(world, 3)
    assert led(world).agent.generation == survivor.agent.generation
    at_end(world)


@pytest.mark.slow
def test_a_worker_joins_the_new_generation_after_a_recovery() -> None:
    """The cluster is recovered while a worker keeps running. The worker joins the new generation, and runs the jobs of
    the new leader. It keeps its node ID, because it has no log that could conflict."""
    world, _, survivor, _ = survivor_of_three(62)
    worker = world.hosts[3]
    node_id, fence = worker.node_id, worker.agent.runner.fencing.fence
    recover(survivor)
    assert world.run_until(lambda: worker.agent.generation == survivor.agent.generation, 10), world.describe()
    assert worker.node_id == node_id
    assert worker.agent.runner.fencing.fence > fence, "orders of the old generation still count"
    worker.crash()
    worker.start()  # and remembers it
    assert worker.agent.generation == survivor.agent.generation
    uid = put(world, "there", tags={"at": "worker"})
    world.run_for(10)
    assert Status.SUCCESS in {one.status for one in runs_of(world, uid)}
    at_end(world, restart=False)


def test_a_cluster_recovery_marks_a_running_job_as_lost_until_its_result_arrives() -> None:
    world = Cluster(63)
    hosts = [world.add({"role": "web"}) for _ in range(3)]
    worker = world.add({"role": "worker"}, can_vote=False)
    for host in world.hosts:
        host.start()
    voters_are(world, 3)
    uid = put(world, "long", "@every 1h", tags={"role": "worker"})
    world.lasts_us = 30 * SECOND_US
    run_now(world, "long")
    assert world.run_until(lambda: bool(worker.processes), 3)
    world.run_for(1)
    survivor = follower(world) if follower(world) is not worker else follower(world, 1)
    for host in hosts:
        host.crash()
    world.split([worker], hosts)
    recover(survivor)
    world.run_for(5)
    assert [(one.status, one.reason) for one in runs_of(world, uid)] == [(Status.LOST, "recovered")]
    world.heal()
    assert world.run_until(lambda: runs_of(world, uid)[0].status is Status.SUCCESS, 40), world.describe()
    assert sum(world.starts.values()) == 1


@pytest.mark.slow
def test_a_recovered_agent_does_not_repeat_the_recovery_when_reelected() -> None:
    """The recovered agent loses and regains the leadership without a restart. It must not remove the other voters a
    second time."""
    world, _, survivor, dead = survivor_of_three(64)
    survivor.priority = 200
    recover(survivor)
    for host in dead:
        host.wipe()
        host.start()
    voters_are(world, 3)
    incarnation = survivor.incarnation
    world.split([survivor], [host for host in world.hosts if host is not survivor])
    world.run_for(5)
    assert led(world) is not survivor
    world.heal()
    assert world.run_until(lambda: survivor.agent.leading, 60), world.describe()
    assert survivor.incarnation == incarnation
    everybody = {survivor.node_id, *(host.node_id for host in dead)}
    assert survivor.agent.ledger.voters == everybody, "it has thrown the others out once more"
    at_end(world)


def test_the_higher_generation_wins_if_both_sides_of_a_partition_are_recovered() -> None:
    """`meshcron recover` is run on each side of a partition, which creates two different generations. When the
    partition heals, all agents join the higher generation."""
    world, _, survivor, dead = survivor_of_three(65)
    other = dead[0]
    other.start()
    world.split([survivor], [other])
    recover(survivor)
    recover(other)
    world.run_for(10)
    assert survivor.agent.leading
    assert other.agent.leading
    assert survivor.agent.generation != other.agent.generation
    best = max((survivor, other), key=lambda host: host.agent.generation)
    world.heal()
    assert world.run_until(lambda: world.alarms["outlived"] >= 1, 20)
    assert led(world) is best
    world.run_for(10)
    assert all(host.agent.generation == best.agent.generation for host in world.hosts if host.is_up)
