"""Helpers for the scenarios of waiting runs: they build a cluster with a receiver, and list its runs and alerts."""

from __future__ import annotations

import msgspec

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Resource
from meshcron.domain.notices import Receiver
from tests.simulation.cluster import Cluster
from tests.simulation.scenes import ask, led, put, run_now, runs_of, voters_are


def cluster(seed=1, voters=3, workers=(), *, on_etcd=False, role=""):
    """Return a cluster with a receiver, followed by its workers. A worker's role defaults to its name."""
    world = Cluster(seed, on_etcd=on_etcd)
    for _ in range(voters):
        world.add({"role": "server"})
    for name in workers:
        world.add({"role": role or name}, can_vote=False).name = name
    for host in world.hosts:
        host.boot_start = 1
        host.start()
    voters_are(world, voters)
    world.run_for(1)  # so that the leader has heard from the workers
    world.lasts_us = SECOND_US
    receiver = Receiver(kind="webhook", to="http://localhost/", on=("failure", "missed"))
    ask(world, commands.PutResource(Resource("receiver", "ops", msgspec.json.encode(receiver).decode())))
    return world, *world.hosts[voters:]


def records(world, uid):
    return [(one.status.value, one.reason) for one in sorted(runs_of(world, uid), key=lambda one: one.index)]


def by_machine(world, uid):
    return {one.agent: (one.status.value, one.reason) for one in runs_of(world, uid)}


def alerts(world):
    sent = {message.id: message for message in world.notified}.values()
    return [(notice.event, notice.reason) for message in sent for notice in message.notices]


def finish(world, uid, seconds=120):
    assert world.run_until(lambda: all(one.status.final for one in runs_of(world, uid)), seconds), records(world, uid)
    world.run_for(0.5)


def start(world, name="job", **job):
    """Add a job and start a manual run. Returns the job's uid."""
    uid = put(world, name, "@manually", **job)
    run_now(world, name)
    world.run_for(0.2)
    return uid


def fail_over(world):
    old = led(world)
    old.crash()
    world.run_for(3)
    old.start()
    world.run_for(3)
