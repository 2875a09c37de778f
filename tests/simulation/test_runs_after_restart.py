"""A manual run reaches a restarted leader before the first heartbeat of another machine."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.model import Status
from tests.simulation.scenes import formed_cluster, led, put, runs_of, voters_are


def restarted(**job):
    """Return a cluster of two whose leader has just restarted and hears nobody, and the uid of a job.

    The other machine is a worker. Every write waits for a replica, which could reveal a rollback.
    """
    world = formed_cluster(1, 1)
    world.lasts_us = 1000
    leader, other = led(world), world.add({"role": "web"}, can_vote=False)
    other.start()
    voters_are(world, 1)
    uid = put(world, "job", "@manually", **job)
    world.run_for(3)
    leader.keeps_ports = True
    leader.crash()
    world.split([leader], [other])
    leader.start()
    led(world)
    return world, uid


def test_a_run_for_all_machines_waits_for_the_first_heartbeat():
    world, uid = restarted()
    call = world.ask(commands.RunJob("job"))
    world.run_for(0.5)
    assert call not in world.answers
    world.heal()
    world.run_for(4)
    assert [one.status for one in runs_of(world, uid)] == [Status.SUCCESS] * 2


def test_a_silent_machine_gets_a_record_after_three_seconds_and_the_next_run_does_not_wait():
    world, uid = restarted()
    for seconds in (3.1, 0.1):
        call = world.ask(commands.RunJob("job"))
        world.run_for(seconds)
        assert isinstance(world.answers[call], commands.JobResponse)
    world.run_for(1)
    assert sorted(one.reason for one in runs_of(world, uid)) == ["", "", "agent down", "agent down"]


@pytest.mark.parametrize("tags", [{"role": "web:1"}, {"role": "db"}])
def test_a_run_that_does_not_select_the_silent_machine_does_not_wait(tags):
    world, _ = restarted(tags=tags)
    call = world.ask(commands.RunJob("job"))
    world.run_for(0.1)
    assert isinstance(world.answers[call], commands.JobResponse)
