"""`meshcron recover` on a machine that its cluster has removed."""

from __future__ import annotations

import pytest

from meshcron.core import events
from meshcron.domain import commands
from meshcron.formats.messages import RETIRED
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import ask, led, put, recover, voters_are

pytestmark = pytest.mark.slow


def with_late_member() -> tuple[Cluster, Host]:
    """Return a cluster of three voters and a worker, and a further replica that has joined last."""
    world = Cluster(66)
    for at in range(4):
        world.add({}, can_vote=at < 3).start()
    voters_are(world, 3)
    put(world, "old", "@every 1h")
    late = world.add({})
    late.start()
    world.run_for(5)
    world.halts = {}
    return world, late


def remove(world: Cluster, host: Host, *, is_running: bool = False) -> list[Host]:
    """Remove a machine, and add the job `newer`. Returns the other machines, the worker last."""
    if not is_running:
        host.crash()
        world.run_for(5)
    ask(world, commands.RemoveMember(host.name))
    assert world.run_until(lambda: led(world).agent.state.member_of(host.node_id) is None, 30)
    put(world, "newer", "@every 1h")
    world.run_for(2)
    return [one for one in world.hosts if one is not host]


def assert_unchanged(world: Cluster, hosts: list[Host]) -> None:
    assert {host.agent.generation for host in hosts} == {0}
    assert world.alarms["outlived"] == 0
    assert set(led(world).agent.state.uids) == {"old", "newer"}


def all_follow(world: Cluster, recovered: Host) -> bool:
    def has_followed(host: Host) -> bool:
        return host.is_up and host.agent.generation == recovered.agent.generation

    return world.run_until(lambda: all(map(has_followed, world.hosts)), 40)


@pytest.mark.parametrize("was_running", [False, True])
@pytest.mark.parametrize("unplugged_seconds", [0, 5])
def test_a_cluster_stops_a_removed_machine_that_was_recovered(was_running: bool, unplugged_seconds: int) -> None:
    world, retired = with_late_member()
    rest = remove(world, retired, is_running=was_running)
    world.split([retired], rest)
    recover(retired)
    assert retired.agent.known.origin is not None, "it responds to join requests before it has applied its recovery"
    world.run_for(unplugged_seconds)
    world.heal()
    assert world.run_until(lambda: not retired.is_up, 40)
    assert world.halts == {retired.name: RETIRED}
    assert_unchanged(world, rest)


def test_without_a_leader_the_old_machines_neither_follow_nor_stop_the_removed_one() -> None:
    world, retired = with_late_member()
    rest = remove(world, retired)
    for host in rest[:2]:
        host.crash()
    world.run_for(5)
    recover(retired)
    world.run_for(30)
    assert retired.agent.leading
    assert world.alarms["recovery_refused"] == 2  # the third voter and the worker
    for host in rest[:2]:
        host.start()
    assert world.run_until(lambda: not retired.is_up, 40)
    assert_unchanged(world, rest)


@pytest.mark.parametrize("can_vote", [False, True])
def test_a_machine_that_joined_the_removed_one_does_not_roll_the_cluster_back(can_vote: bool) -> None:
    world, retired = with_late_member()
    rest = remove(world, retired)
    joined = world.add({}, can_vote=can_vote)
    world.split([retired, joined], rest)
    recover(retired)
    joined.start()
    world.run_for(10)
    assert joined.agent.generation == retired.agent.generation
    retired.crash()
    world.heal()
    assert world.run_until(lambda: not joined.is_up, 90)
    assert_unchanged(world, rest)


def test_a_worker_does_not_follow_a_generation_on_a_message_alone() -> None:
    world, late = with_late_member()
    worker = world.hosts[3]
    world.split([late])
    recover(late)
    worker.give(events.HigherGeneration(late.node_id, late.agent.generation))
    assert worker.agent.generation == 0


def test_machines_follow_the_recovery_of_a_member_that_joined_while_they_were_cut_off() -> None:
    world, _ = with_late_member()
    unknown = world.add({})
    world.split(world.hosts[3:5], [*world.hosts[:3], unknown])
    unknown.start()
    world.run_for(10)
    for host in world.hosts[:3]:
        host.crash()
    world.run_for(3)
    recover(unknown)
    world.heal()
    for host in world.hosts[:3]:
        host.start()
    assert all_follow(world, unknown)
