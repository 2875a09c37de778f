"""The lease that allows a leader to confirm a consistent read."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from meshcron.domain.constants import SECOND_US
from tests.simulation.cluster import Cluster
from tests.simulation.etcd_scenes import on_etcd
from tests.simulation.host import Host
from tests.simulation.scenes import formed_cluster, led


def has_lease(host: Host) -> bool:
    assert host.agent is not None
    return host.agent.ledger.has_lease(host.now().boot_us)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("form", [formed_cluster, on_etcd])
def test_a_frozen_leader_loses_its_lease_before_it_has_a_successor(form: Callable[[int], Cluster], seed: int) -> None:
    world = form(seed)
    frozen = led(world)
    others = [host for host in world.hosts if host is not frozen]
    assert has_lease(frozen)
    frozen.pause(60 * SECOND_US)
    deadline_us = world.now_us + 50 * SECOND_US
    while not any(map(has_lease, others)):
        assert world.now_us < deadline_us, "no successor"
        world.run_for(0.005)
    assert frozen.agent is not None
    assert (frozen.agent.leading, has_lease(frozen)) == (True, False)
