"""Tests when a silent member counts as failed, and which scheduling decisions wait for that."""

from __future__ import annotations

import pytest

from meshcron.core.timing import SLOW
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.formats import messages
from meshcron.runtime.status import FAILED
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import (
    at_end,
    changed,
    follower,
    formed_cluster,
    led,
    put,
    run_now,
    runs_of,
    standing,
    voters_are,
)


def test_a_dead_member_is_marked_as_failed_even_if_the_followers_have_just_restarted() -> None:
    """A worker loses power, and both followers restart, so they have never received a heartbeat from it. Ten seconds
    later they confirm the failure anyway, and the leader marks the worker as failed."""
    world = Cluster(62)
    for _ in range(3):
        world.add().start()
    dead = world.add(can_vote=False)
    dead.start()
    voters_are(world, 3)
    followers = [follower(world), follower(world, 1)]
    world.split([dead])
    for host in followers:
        host.crash()
    world.run_for(0.05)
    for host in followers:
        host.start()
    assert world.run_until(lambda: dead.node_id in led(world).agent.ring.failed, 15), world.describe()


def test_the_rerun_of_a_lost_run_is_skipped_if_its_machine_is_still_dead() -> None:
    """A worker dies while it runs a job with `on_lost: rerun`, and all voters restart. The new leader records the run
    as `lost`. It does not wait for the worker, but skips the rerun with the reason `agent down`."""
    world = Cluster(63)
    for _ in range(3):
        world.add().start()
    dead = world.add({"role": "worker"}, can_vote=False)
    dead.start()
    voters_are(world, 3)
    uid = put(world, "rerun", "@every 24h", tags={"role": "worker"}, on_lost="rerun")
    world.lasts_us = 3_600 * SECOND_US
    with changed("meshcron.core.leader.placement.intents.START_WINDOW_US", 6 * SECOND_US):
        run_now(world, "rerun")
        world.run_for(1)
        world.split([dead])
        for host in world.hosts[:3]:
            host.crash()
        for host in world.hosts[:3]:
            host.start()
        world.run_for(25)
    assert [one.reason for one in runs_of(world, uid) if one.status is Status.SKIPPED] == ["agent down"]
    assert not led(world).agent.state.open


@pytest.mark.slow
def test_a_member_is_not_marked_failed_if_only_the_leader_misses_its_heartbeats() -> None:
    """Only a member's heartbeats to the leader are lost, as a PUB socket may drop them. The other members still hear it
    and do not confirm a failure, so it keeps getting its runs."""
    world = formed_cluster(64, hosts=4)
    leader = led(world)
    unheard = follower(world, 2)
    uid = put(world, "tick", tags={"at": str(unheard.number)})
    world.lasts_us = SECOND_US // 2
    world.hold = lambda source, target, message: (
        source is unheard and target is leader and isinstance(message, messages.AnyHeartbeat)
    )
    for _ in range(40):
        world.run_for(0.1)
        assert unheard.node_id not in leader.agent.ring.failed, "the leader alone says that a member has failed"
    assert unheard.node_id in leader.agent.ring.update_suspects([unheard.node_id], leader.now().boot_us)
    at_end(world)
    assert {one.reason for one in runs_of(world, uid)} == {""}


@pytest.mark.parametrize("comes_back", [True, False])
def test_after_a_restart_of_all_machines_the_leader_waits_for_agents_that_start_late(comes_back: bool) -> None:
    """All machines restart, and the machine of a job is slower than the others. The leader waits up to ten seconds for
    it. Only then does it record the job's ticks as `agent down`."""
    world = formed_cluster(65)
    world.lasts_us = SECOND_US // 2
    late = follower(world)
    uid = put(world, "tick", tags={"at": str(late.number)})
    world.run_for(3)
    known = {one.id for one in runs_of(world, uid)}
    for host in world.hosts:
        host.crash()
    for host in world.hosts:
        if host is not late:
            host.start()
    world.run_for(5)
    led(world)
    decided = [one.reason for one in runs_of(world, uid) if one.id not in known]
    assert not decided, f"ticks of an agent that may still start are decided: {decided}"
    if comes_back:
        late.start()
        at_end(world)
        assert {one.reason for one in runs_of(world, uid)} == {""}
    else:
        world.run_for(7)
        assert "agent down" in {one.reason.partition(":")[0] for one in runs_of(world, uid)}


def test_members_become_voters_with_the_slow_heartbeat_timing() -> None:
    """Three agents send heartbeats a second apart and out of phase. All three still become voters."""
    world = Cluster(3, SLOW)
    for _ in range(3):
        world.add().start()
        world.run_for(0.37)
    voters_are(world, 3)


def failed_at(host: Host) -> set[str]:
    """Return the names of the members that the host's agent shows as failed."""
    return {one.name for one in standing(host).member_views() if one.status == FAILED}


def test_agents_without_a_leader_report_the_unreachable_voters() -> None:
    """Two of three voters lose power, including the leader, so no leader can declare them failed. The remaining voter
    and a worker each report the missing voters themselves, until those return."""
    world = formed_cluster(64)
    worker = world.add(can_vote=False)
    worker.start()
    assert world.run_until(lambda: len(standing(worker).member_views()) == 4, 10)
    world.run_for(5)
    left = follower(world)
    dead = [host for host in world.hosts[:3] if host is not left]
    world.split(*([host] for host in dead))  # their power fails: no connection is closed
    names = {host.name for host in dead}
    world.run_for(9)  # a bad link can be silent for this long too
    assert failed_at(left) == failed_at(worker) == set()
    world.run_for(1.5)
    assert failed_at(left) == failed_at(worker) == names
    world.run_for(15)
    lost = ", ".join(sorted(names))
    prefix = f"no majority of the voters: no contact with {lost} for 25 s; if they are permanently gone: "
    assert standing(left).why_not_ready() == prefix + "meshcron recover"
    assert standing(worker).why_not_ready() == prefix + "meshcron recover on a replica"
    world.heal()
    world.run_for(8)
    assert failed_at(left) == failed_at(worker) == set()
    assert standing(left).why_not_ready() is standing(worker).why_not_ready() is None
    at_end(world)
