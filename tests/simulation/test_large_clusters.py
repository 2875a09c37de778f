"""Join requests and member lists in a cluster with many agents."""

from __future__ import annotations

import pytest

from meshcron.core import effects
from meshcron.runtime.status import ALIVE
from tests.simulation.cluster import Cluster, Host
from tests.simulation.scenes import (
    at_end,
    grown,
    led,
    standing,
    voters_are,
)


@pytest.mark.slow
def test_in_a_large_cluster_nobody_knocks_where_others_listen() -> None:
    """Above eight members a worker listens to the voters and a few more. It leaves the gates of all others alone: each
    knock is a handshake, and there are as many pairs as agents squared. Who is really lost is found again."""
    world = Cluster(30)
    for at in range(14):
        world.add({"at": str(at)}, can_vote=at < 3)
    for host in world.hosts:
        host.start()
    voters_are(world, 3)
    world.run_for(5)
    knocks: list[str] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        if isinstance(effect, effects.SendJoinRequest):
            knocks.append(host.name)
        return False

    world.tap = tap
    world.run_for(30)
    assert not knocks
    worker = world.hosts[-1]
    worker.crash()
    world.run_for(3)
    worker.start()
    heard = world.run_until(lambda: led(world).agent.is_heard(worker.node_id, led(world).now()), 10)
    assert heard, "it has new ports, and is heard again"
    at_end(world)


@pytest.mark.slow
def test_in_a_large_cluster_every_agent_shows_the_members_as_they_are() -> None:
    """Whoever holds the log answers who they are, and hears everyone; a learner heard its neighbours and the voters,
    and called all others failed. A member without the log lets the leader answer, and counts in its metrics whom the
    leader calls failed: it hears as few as before."""
    world = grown(3, 13)
    worker = next(host for host in world.hosts if not host.agent.is_replica)
    worker.crash()
    world.run_for(5)
    living = [host for host in world.hosts if host is not worker]
    assert sum(host.agent.is_replica for host in living) == 5 + 3
    for host in living:
        shown = {one.name: one for one in standing(host).member_views()}
        assert {name for name, one in shown.items() if one.status != ALIVE} == {worker.name}
        tagged = sum(bool(shown[one.name].tags) for one in living)
        assert tagged == len(living) if host.agent.is_replica else tagged < len(living)
    at_end(world)
