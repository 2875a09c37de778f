"""Tests followers with new disks or outdated logs, and the snapshots that they receive."""

from __future__ import annotations

import pytest

from meshcron.core import effects
from meshcron.core.events import Proposed
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.formats import ledger_messages
from tests.selection import in_ci
from tests.simulation.cluster import Cluster
from tests.simulation.cluster_seeds import run_and_check_seed
from tests.simulation.host import Host
from tests.simulation.scenes import (
    START_BY_S,
    at_end,
    changed,
    checked_rosters,
    follower,
    formed_cluster,
    led,
    put,
    run_now,
    runs_of,
    voters_are,
)


@pytest.mark.slow
def test_a_voter_with_a_new_disk_regains_its_name_first_and_its_vote_later() -> None:
    """A voter's disk is wiped, and it rejoins under its old name with a new node id. The old node id remains a voter
    until the majority replaces it with the new one."""
    with changed("meshcron.core.ledger.voters.DEAD_US", 40 * SECOND_US):
        world = formed_cluster(17)
        put(world, "tick", tags={"role": "web:1"}, start_deadline_us=20 * SECOND_US)
        machine = follower(world)
        gone = machine.node_id
        machine.crash()
        machine.wipe()
        machine.start()
        world.run_for(32)
        names = {one.name: one for one in led(world).agent.state.members.values()}
        assert names[machine.name].node_id == machine.node_id
        assert gone in led(world).agent.ledger.voters, "its seat is another matter"
        assert world.run_until(lambda: led(world).agent.ledger.voters == {one.node_id for one in world.hosts}, 30)
        world.run_for(3)
        assert len(led(world).agent.state.members) == 3
        checked_rosters(world)
        world.run_for(START_BY_S)
        at_end(world)


def test_a_worker_with_a_new_disk_replaces_its_old_identity_at_once() -> None:
    """A worker has no vote to transfer, so its old identity is removed as soon as the new one is admitted. The run that
    it was executing is recorded as `lost` at once, not a minute later."""
    world = formed_cluster(17)
    machine = world.add({"at": "3"}, can_vote=False)
    machine.start()
    voters_are(world, 3)
    world.run_for(2)
    world.lasts_us = 3600 * SECOND_US
    uid = put(world, "long", "@manually", tags={"at": "3"}, timeout_us=7200 * SECOND_US)
    run_now(world, "long")
    assert world.run_until(lambda: bool(machine.processes), 3)
    world.run_for(1)
    machine.crash()
    machine.wipe()
    machine.processes.clear()
    machine.start()
    assert world.run_until(lambda: led(world).agent.state.member_of(machine.node_id) is not None, 40), world.describe()
    assert [one.name for one in led(world).agent.state.members.values()].count(machine.name) == 1
    assert len(led(world).agent.state.members) == 4
    world.run_for(1)
    assert [(one.status, one.reason) for one in runs_of(world, uid)] == [(Status.LOST, "its agent was removed")]
    at_end(world)


def left_behind(seed: int) -> tuple[Cluster, Host]:
    """Return a cluster of three voters with a job that runs every second, and a follower that has been disconnected for
    25 s. If logs are kept short, the others have discarded the entries that it lacks."""
    world = formed_cluster(seed)
    put(world, "tick")
    lagging = follower(world)
    world.split([lagging])
    world.run_for(25)
    return world, lagging


def test_a_follower_far_behind_gets_a_snapshot() -> None:
    """The leader has discarded the entries that a follower lacks. The follower gets one snapshot, and then the log from
    that point on."""
    with changed("meshcron.core.ledger.log.KEPT_ENTRIES", 10):
        world, lagging = left_behind(18)
        sent: list[str] = []

        def tap(host: Host, effect: effects.Effect) -> bool:
            if isinstance(effect, effects.SendSnapshot):
                sent.append(effect.to)
            return False

        world.tap = tap
        world.heal()
        world.run_for(3)
        assert sent == [lagging.node_id], "the follower gets nothing after its snapshot but another one"
        ours, theirs = led(world).agent.state, lagging.agent.state
        assert theirs.applied.index >= ours.applied.index - 3, "the follower gets nothing after its snapshot"
        lagging.crash()
        lagging.start()
        at_end(world)


def test_a_follower_that_dies_before_its_snapshot_is_durable_gets_another_one() -> None:
    """A follower confirms receipt of a snapshot, and crashes before storing it. It restarts with its old log, and still
    catches up."""
    with changed("meshcron.core.ledger.log.KEPT_ENTRIES", 10):
        world, lagging = left_behind(52)
        lost: list[Host] = []

        def tap(host: Host, effect: effects.Effect) -> bool:
            if isinstance(effect, effects.InstallSnapshot) and not lost:
                lost.append(host)
                world.later(2000, host.crash)
                return True
            return False

        world.tap = tap
        world.heal()
        world.run_for(1)
        assert lost == [lagging]
        lagging.start()
        world.run_for(4)
        leader_index = led(world).agent.state.applied.index
        assert lagging.agent.state.applied.index >= leader_index - 3, "the follower gets nothing"
        at_end(world)


@pytest.mark.slow
def test_a_follower_that_installs_a_snapshot_too_slowly_gets_a_second_snapshot() -> None:
    """While a follower is slow to install a snapshot, the leader discards the log entries that follow it. The follower
    therefore needs a second snapshot."""
    with changed("meshcron.core.ledger.log.KEPT_ENTRIES", 10):
        world, lagging = left_behind(51)
        sent: list[str] = []

        def tap(host: Host, effect: effects.Effect) -> bool:
            if isinstance(effect, effects.SendSnapshot):
                sent.append(effect.to)
                if len(sent) == 1:
                    lagging.pause(20 * SECOND_US)
            return False

        world.tap = tap
        world.heal()
        world.run_for(24)
        assert len(sent) > 1
        leader_index = led(world).agent.state.applied.index
        assert lagging.agent.state.applied.index >= leader_index - 3, world.describe()
        at_end(world)


@pytest.mark.slow
@pytest.mark.parametrize("seed", in_ci([7, 15, 21], 7))
def test_random_simulations_pass_when_a_follower_needs_a_snapshot(seed: int) -> None:
    """In these simulations, the leader discards log entries that a follower still lacks, and sends a snapshot instead.
    They guard against a past bug: the leader ignored the follower's response, and the follower never caught up."""
    with changed("tests.simulation.cluster_seeds.uses_tcp", lambda _seed: False):  # they need lost messages
        assert run_and_check_seed(seed).happened["snapshot"]


def test_a_follower_keeps_its_newer_log_entries_when_a_delayed_snapshot_arrives() -> None:
    """A follower has acknowledged some log entries when an older snapshot arrives. It must keep those entries, because
    the leader has counted them toward a majority (Raft, section 7)."""
    world = formed_cluster(49)
    leader = led(world)
    follows, isolated = (host for host in world.hosts if host is not leader)
    world.run_for(1)
    world.split([isolated])
    world.hold = lambda source, to, message: to is follows and isinstance(message, ledger_messages.Append)
    for paused in (True, False):
        leader.give(Proposed(f"pause-{paused}", commands.SetPaused(paused=paused)))
    both = list(world.hung)
    assert len(both) == 2
    world.hung = both[:1]
    world.release()
    world.run_for(0.02)
    assert world.answers["pause-True"] is True
    world.transport.send_snapshot(leader, effects.SendSnapshot(follows.node_id, leader.agent.ledger.term))
    world.hung = both[1:]
    world.release()
    world.run_for(0.0015)
    last = follows.agent.ledger.last_index
    world.run_for(0.1)
    assert follows.agent.ledger.last_index >= last, "acknowledged entries are thrown away"
    assert world.answers["pause-False"] is False
    leader.crash()
    at_end(world)
    assert not led(world).agent.state.paused


def test_a_deposed_leader_replaces_its_uncommitted_entries() -> None:
    """An isolated leader appends an entry that is never committed, and its client gets an error. After the partition,
    the new leader's log replaces that entry."""
    world = formed_cluster(19)
    put(world, "tick", tags={"role": "web:1"})
    world.run_for(2)
    old = led(world)
    world.split([old])
    before = old.agent.ledger.last_index
    old.give(Proposed("alone", commands.SetPaused(paused=True)))
    world.run_for(0.3)
    assert old.agent.ledger.last_index > before
    world.run_for(3)
    assert "outcome" in str(world.answers["alone"]).lower() or "leader" in str(world.answers["alone"]).lower()
    world.heal()
    world.run_for(3)
    assert not old.agent.state.paused
    at_end(world)


def test_a_cluster_of_two_confirms_a_write_when_both_machines_have_stored_it() -> None:
    """Only one of the two machines votes, but the leader also waits up to 50 ms for the other machine to store each
    write. After two such timeouts, it stops waiting until that machine has caught up."""
    world = Cluster(31)
    first, second = world.add(), world.add()
    first.start()
    world.run_for(4)
    second.start()
    voters_are(world, 1)
    world.run_for(15)
    responses: list[tuple[bool, int]] = []
    asked_us = 0

    def tap(host: Host, effect: effects.Effect) -> bool:
        if isinstance(effect, effects.Respond):
            responses.append((second.disk.last_index >= host.agent.ledger.commit_index, world.now_us - asked_us))
        return False

    world.tap = tap

    def writes(count: int) -> None:
        nonlocal asked_us
        responses.clear()
        for at in range(count):
            asked_us = world.now_us
            put(world, f"job{at}", "@manually")

    writes(20)
    assert all(both and took_us < 20_000 for both, took_us in responses), responses
    second.pause(2 * SECOND_US)
    writes(6)
    late = [took_us >= 50_000 for _, took_us in responses]
    assert (sum(late), late[-3:]) == (2, [False] * 3), responses
    assert all(took_us < 60_000 for _, took_us in responses), responses
    world.run_for(5)
    writes(5)
    assert all(both for both, _ in responses), responses
    at_end(world)
