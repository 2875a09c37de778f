"""Tests that an agent which shuts down hands its armed runs back to the leader, which moves them to another machine."""

from __future__ import annotations

import pytest

from meshcron.core import events
from meshcron.core.effects import Send
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.formats import messages
from tests.simulation.cluster import Cluster
from tests.simulation.scenes import ask, at_end, follower, led, put, runs_of, voters_are

pytestmark = pytest.mark.slow

ON_TIME_US = 100_000


def cluster(seed, roles=("web", "web", "web")):
    world = Cluster(seed)
    for role in roles:
        world.add({"role": role})
    for host in world.hosts:
        host.start()
    voters_are(world, 3)
    world.lasts_us = 1000
    return world


def holder(world, among=None):
    """Wait until one of these machines has accepted a run. Returns the machine and the run's execution."""

    def found():
        armed = [one for one in led(world).agent.state.open.values() if one.status is Status.ARMED]
        held = [(world.by_node(one.node_id), one) for one in armed]
        return [pair for pair in held if pair[0] in (among or world.hosts) and pair[1].id in pair[0].disk.taken]

    assert world.run_until(lambda: bool(found()), 10)
    return found()[-1]


def stop(world, host):
    host.stop()
    assert world.run_until(lambda: not host.is_up, 3)


def record_of(world, execution):
    [record] = [one for one in runs_of(world, execution.uid) if one.run_id == execution.run_id]
    return record


@pytest.mark.parametrize("more", [{}, {"concurrency": "forbid"}, {"lock": "one"}, {"catch_up": "skip"}])
def test_every_tick_is_on_time_while_each_agent_is_stopped_in_turn(more):
    world = cluster(3)  # in some seeds, the leader stops just before a tick, and `forbid` skips the next one
    uid = put(world, "tick", tags={"role": "web:1"}, **more)
    for _ in range(2):
        for host in world.hosts:
            world.run_for(3 + world.random.random())
            stop(world, host)
            world.run_for(5)
            host.start()
    at_end(world)
    records = [one for one in runs_of(world, uid) if one.status.final]
    assert {(one.status, one.attempt) for one in records} == {(Status.SUCCESS, 1)}
    assert world.happened["handed back"]
    # A job that runs alone has only its next tick ordered, so that tick may have to wait for an election.
    limit_us = 2 * SECOND_US if "concurrency" in more or "lock" in more else ON_TIME_US
    assert max(abs(world.late_us[one.id]) for one in records) < limit_us


def test_a_run_spawned_early_moves_to_another_machine_when_its_agent_stops():
    world = cluster(2)
    put(world, "tick", "*/5 * * * * *", tags={"role": "web:1"})
    host, execution = holder(world)
    assert world.run_until(lambda: execution.id in host.barriers.waiting, 5)
    stop(world, host)
    at_end(world)
    record = record_of(world, execution)
    assert (record.status, record.node_id != host.node_id, world.starts[execution.id]) == (Status.SUCCESS, True, 0)


@pytest.mark.parametrize("tags", [{"role": "db:1"}, None, {"role": "web:2"}])
def test_a_run_waits_for_its_agent_to_restart_if_it_cannot_move_to_another_machine(tags):
    world = cluster(3, ("web", "web", "db"))
    put(world, "tick", "*/5 * * * * *", tags=tags)
    host, execution = holder(world)
    stop(world, host)
    world.run_for(5)
    at_end(world)
    assert (world.starts[execution.id], world.happened["handed back"]) == (1, 0)


def test_the_part_of_a_stopping_agent_moves_to_the_machine_that_a_run_does_not_use():
    world = cluster(2)
    uid = put(world, "tick", "*/10 * * * * *", tags={"role": "web:2"})
    host, execution = holder(world)
    stop(world, host)
    world.run_for(5)
    records = sorted((run.agent, run.status) for run in runs_of(world, uid) if run.run_id == execution.run_id)
    assert records == [(other.name, Status.SUCCESS) for other in world.hosts if other is not host]
    at_end(world)


def test_a_run_stays_with_a_restarting_agent_if_no_other_machine_can_take_it():
    world = cluster(4, ("web", "web", "db"))
    put(world, "tick", "*/10 * * * * *", tags={"role": "web:1"})
    host, execution = holder(world)
    other = next(one for one in world.hosts[:2] if one is not host)
    other.give(events.Stopping())
    world.run_for(0.1)
    stop(world, host)
    other.crash()
    at_end(world)
    record = record_of(world, execution)
    assert (record.status, record.node_id, world.happened["handed back"]) == (Status.SUCCESS, host.node_id, 1)


def test_an_agent_tells_the_leader_again_after_a_restart_that_it_gave_up_a_run():
    world = cluster(5)
    for number in range(3):
        put(world, f"tick{number}", "*/10 * * * * *", tags={"role": "web:1"})
    host, execution = holder(world, [follower(world)])
    world.tap = lambda _, effect: isinstance(effect, Send) and isinstance(effect.message, messages.Result)
    stop(world, host)
    assert not world.happened["handed back"]
    at_end(world)
    assert (record_of(world, execution).status, world.starts[execution.id]) == (Status.SUCCESS, 0)


def test_a_run_stopped_by_a_user_during_a_shutdown_does_not_move_to_another_machine():
    world = cluster(6)
    for number in range(3):
        put(world, f"tick{number}", "*/10 * * * * *", tags={"role": "web:1"})
    host, execution = holder(world, [follower(world)])
    world.hold = lambda _source, _target, message: isinstance(message, messages.Result)
    host.stop()
    world.run_for(0.1)
    ask(world, commands.StopRun(run_id=execution.run_id))
    world.hold = None
    world.release()
    at_end(world)
    record = record_of(world, execution)
    assert (record.id, record.status, record.reason) == (execution.id, Status.SKIPPED, "stopped")
