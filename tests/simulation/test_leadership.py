"""Elections and leases during partitions, process pauses and delays."""

from __future__ import annotations

import pytest

from meshcron.core import effects
from meshcron.core.events import Proposed
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job
from meshcron.errors import NoLeader
from meshcron.formats import ledger_messages, messages
from tests.simulation.host import Host
from tests.simulation.scenes import (
    STOPPED_SECONDS,
    at_end,
    follower,
    formed_cluster,
    led,
    put,
)


def test_a_leader_is_elected_even_if_the_preferred_voter_never_asks_for_votes() -> None:
    """The leader crashes. The voter that should succeed it announces its candidacy, but its vote requests are lost. The
    remaining voter waits for one timeout, and then wins the election."""
    world = formed_cluster(10)
    old = led(world)
    others = sorted((host for host in world.hosts if host is not old), key=lambda host: host.node_id)
    bully = others[-1]

    def tap(host: Host, effect: effects.Effect) -> bool:
        return host is bully and isinstance(
            getattr(effect, "message", None), ledger_messages.Vote | ledger_messages.PreVote
        )

    world.tap = tap
    old.crash()
    world.run_for(3.5)
    assert world.leader() is others[0], world.describe()
    at_end(world)


@pytest.mark.parametrize("deaf", [True, False])
def test_a_leader_steps_down_in_a_one_way_partition(deaf: bool) -> None:
    """A leader that cannot receive, or cannot send, steps down when its lease expires. The other voters elect a new
    leader."""
    world = formed_cluster(11 + deaf)
    put(world, "tick", tags={"role": "web:1"})
    world.run_for(4)
    old = led(world)
    for other in world.hosts:
        if other is not old:
            world.cuts.add((other, old) if deaf else (old, other))
    world.run_for(0.8)
    assert not old.agent.leading, "its lease is over before anybody else can lead"
    world.run_for(2.5)
    assert led(world) is not old
    at_end(world)


@pytest.mark.parametrize("middle_leads", [True, False])
def test_a_broken_link_between_two_of_three_voters_leaves_the_third_as_leader(middle_leads: bool) -> None:
    """Two voters cannot reach each other, but both reach the third. It leads after at most one transfer, and stays the
    leader after the link is repaired."""
    world = formed_cluster(13)
    leader = led(world)
    one, other = (host for host in world.hosts if host is not leader)
    ends = (one, other) if middle_leads else (leader, other)
    world.cuts |= {ends, ends[::-1]}
    term = leader.agent.ledger.term
    world.run_for(10)
    assert max(host.agent.ledger.term for host in world.hosts) == term, f"terms rise\n{world.describe()}"
    if not middle_leads:
        leader, term = one, term + 1
    world.run_for(20)
    assert leader.agent.leading
    assert max(host.agent.ledger.term for host in world.hosts) == term, f"terms rise\n{world.describe()}"
    world.heal()
    world.run_for(3)
    assert leader.agent.leading
    assert leader.agent.ledger.term == term
    at_end(world)


def test_a_new_leader_announces_itself_to_workers_at_once() -> None:
    """Workers do not receive the log, so they learn of a new leader from its heartbeat. The new leader sends one as
    soon as it takes over."""
    world = formed_cluster(14)
    worker = world.add(can_vote=False)
    worker.start()
    world.run_for(5)
    beats: list[int] = []
    old = led(world)

    def tap(host: Host, effect: effects.Effect) -> bool:
        message = effect.message if isinstance(effect, effects.Publish) else None
        if isinstance(message, messages.Heartbeat) and message.leader == host.node_id and host is not old:
            beats.append(world.now_us)
        return False

    world.tap = tap
    # The test repeats this, because a regular heartbeat could fall on that moment by chance.
    for _ in range(3):
        old.crash()
        beats.clear()
        while world.leader() is None:
            world.run_for(0.001)
        began_us = world.now_us
        world.run_for(0.005)
        assert worker.agent.leader == led(world).node_id, "the worker has not heard who leads"
        world.run_for(0.2)
        assert beats[0] <= began_us, "the worker has not heard who leads at once"
        assert len(beats) <= 3, "the announcement is repeated"
        old.start()
        world.run_for(8)
        old = led(world)
    at_end(world)


def test_a_resumed_leader_checks_its_lease_before_sending_anything() -> None:
    """The leader gets SIGSTOP for 10 s, and another voter takes over within 1.3 s. After it resumes, the old leader
    sends no order or Append of its old term."""
    world = formed_cluster(14)
    put(world, "tick", concurrency="forbid")
    world.run_for(4)
    old = led(world)
    term = old.agent.ledger.term
    old.pause(10 * SECOND_US)
    stale_messages: list[object] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        message = getattr(effect, "message", None)
        if host is old and isinstance(message, messages.Run) and message.fence.term <= term:
            stale_messages.append(message)
        if host is old and isinstance(message, ledger_messages.Append) and message.term <= term:
            stale_messages.append(message)
        return False

    world.tap = tap
    assert world.run_until(lambda: world.leader() is not old, STOPPED_SECONDS), "6: no new leader in time"
    world.run_for(11)
    assert not stale_messages, "it speaks as leader of its old term"
    assert not old.paused_until_us
    at_end(world)


def test_delayed_acknowledgements_do_not_extend_the_lease_of_a_leader() -> None:
    """A leader is cut off, and old acknowledgements then reach it one by one. Its lease counts from when it sent a
    message, not from when the acknowledgement arrived. So it steps down before another leader is elected."""
    world = formed_cluster(52)
    old = led(world)
    world.hold = lambda _source, target, message: target is old and isinstance(message, ledger_messages.Appended)
    assert world.run_until(lambda: len(world.hung) >= 6, 0.5)
    world.split([old])
    hung, world.hung = world.hung, []
    for _ in range(6):
        world.run_for(0.1)
        hung.pop(0)()
        for _ in range(20):
            world.run_for(0.01)
            leaders = [host.name for host in world.hosts if host.agent.ledger.leads]
            assert len(leaders) <= 1, f"{leaders} lead in the same instant"
    assert led(world) is not old
    at_end(world)


def test_slow_follower_disks_do_not_cost_the_leader_its_lease() -> None:
    """The followers' disks take up to 1.5 s per write, which delays the acknowledgement of entries but not the renewal
    of the lease. At fifty writes a second for ten seconds, the leader stays and every write succeeds."""
    world = formed_cluster(28)
    leader = led(world)
    term = leader.agent.ledger.term
    for host in world.hosts:
        host.slow_disk = host is not leader
    calls = []
    for at in range(500):
        calls.append(world.ask(commands.PutJob(Job(name=f"job{at}", schedule="@manually", command="true"))))
        world.run_for(0.02)
        assert world.leader() is leader, world.describe()
    assert leader.agent.ledger.term == term
    world.run_for(5)
    assert all(isinstance(world.answers[call], commands.JobResponse) for call in calls)
    assert not world.alarms["stepped_down"]
    at_end(world)


def test_a_leader_in_a_minority_partition_commits_nothing() -> None:
    """The leader and one follower of five voters are cut off. A write to that leader does not succeed, and the new
    leader does not have it."""
    world = formed_cluster(15, 5)
    put(world, "tick", tags={"role": "web:1"})
    world.run_for(3)
    old = led(world)
    partner = follower(world)
    world.split([old, partner])
    old.give(Proposed("late", commands.SetPaused(paused=True)))
    world.run_for(4)
    assert not isinstance(world.answers.get("late"), bool)
    assert not old.agent.leading
    new = led(world)
    assert new not in (old, partner)
    assert not new.agent.state.paused
    at_end(world)


def test_a_leader_without_a_lease_rejects_writes_at_once() -> None:
    """Once the lease of an isolated leader has expired, a write gets an immediate response (a 503 for users) instead of
    waiting for a majority."""
    world = formed_cluster(16)
    old = led(world)
    world.split([old])
    world.run_for(1)
    old.give(Proposed("write", commands.SetPaused(paused=True)))
    world.run_for(0.1)
    assert "write" in world.answers, "a write waits at a leader without a lease"
    assert isinstance(world.answers["write"], NoLeader)
    assert not old.agent.leading
    at_end(world)
