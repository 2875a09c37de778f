"""Join requests and member lists in a cluster with many agents."""

from __future__ import annotations

import pytest

from meshcron.core import effects
from meshcron.runtime.status import ALIVE
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import (
    at_end,
    formed_cluster,
    led,
    standing,
    voters_are,
)


@pytest.mark.slow
def test_members_of_a_large_stable_cluster_send_no_join_requests() -> None:
    """In a cluster of more than eight members, a worker is connected to only some of them. It sends no join requests to
    the others, because the number of handshakes would grow quadratically."""
    world = Cluster(30)
    for at in range(14):
        world.add({"at": str(at)}, can_vote=at < 3)
    for host in world.hosts:
        host.start()
    voters_are(world, 3)
    world.run_for(5)
    join_requests: list[str] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        if isinstance(effect, effects.SendJoinRequest):
            join_requests.append(host.name)
        return False

    world.tap = tap
    world.run_for(30)
    assert not join_requests
    # A worker that restarts is still found again.
    worker = world.hosts[-1]
    worker.crash()
    world.run_for(3)
    worker.start()
    heard = world.run_until(lambda: led(world).agent.is_heard(worker.node_id, led(world).now()), 10)
    assert heard, "it has new ports, and is heard again"
    at_end(world)


@pytest.mark.slow
def test_every_agent_of_a_large_cluster_shows_which_members_are_alive() -> None:
    """In a cluster of 13, one worker crashes. Every other agent shows exactly that worker as failed."""
    world = formed_cluster(3, 13)
    worker = next(host for host in world.hosts if not host.agent.is_replica)
    worker.crash()
    world.run_for(5)
    living = [host for host in world.hosts if host is not worker]
    assert sum(host.agent.is_replica for host in living) == 5 + 3
    # Replicas receive the heartbeats of all members. Other members receive only some, and take the list of failed
    # members from the leader.
    for host in living:
        shown = {one.name: one for one in standing(host).member_views()}
        assert {name for name, one in shown.items() if one.status != ALIVE} == {worker.name}
        tagged = sum(bool(shown[one.name].tags) for one in living)
        assert tagged == len(living) if host.agent.is_replica else tagged < len(living)
    at_end(world)
