"""The documented fail-over times (docs/reference/benchmarks.md), asserted in virtual time."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from meshcron.core.ledger.etcd.writer import RENEWALS_PER_LEASE
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job, Status
from tests.simulation.cluster import Cluster
from tests.simulation.etcd_faults import etcd_of
from tests.simulation.etcd_scenes import on_etcd
from tests.simulation.host import Host
from tests.simulation.scenes import STOPPED_SECONDS, formed_cluster, led, put, runs_of

KILLED_SECONDS = 0.2
"""The fail-over target when the leader's process is killed. Its machine refuses connections, so no voter waits for a
timeout."""

LATE_US_MAX = 50_000
"""How far from its tick a run may start. The simulated clocks are up to 20 ms off."""

Fault = Callable[[Host], None]


def kill(host: Host) -> None:
    host.crash()


def pause(host: Host) -> None:
    host.pause(60 * SECOND_US)


def disconnect(host: Host) -> None:
    host.world.split([host])


def three_voters(seed: int) -> Cluster:
    world = formed_cluster(seed)
    world.use_tcp()
    world.run_for(1 + world.random.random())
    return world


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize(
    ("fault", "seconds"), [(kill, KILLED_SECONDS), (pause, STOPPED_SECONDS), (disconnect, STOPPED_SECONDS)]
)
def test_a_new_leader_commits_a_write_in_the_documented_time(fault: Fault, seconds: float, seed: int) -> None:
    world = three_voters(seed)
    old = led(world)
    deadline_us = world.now_us + int(seconds * SECOND_US)
    fault(old)
    while world.leader() in (None, old):
        assert world.now_us < deadline_us, f"no new leader within {seconds} s"
        world.run_for(0.005)
    call = world.ask(commands.PutJob(Job(name="probe", schedule="@manually", command="true")))
    world.run_for((deadline_us - world.now_us) / SECOND_US)
    assert isinstance(world.answers.get(call), commands.JobResponse), f"no write was committed within {seconds} s"


@pytest.mark.parametrize("fault", [kill, pause, disconnect])
def test_ticks_start_on_time_across_a_failover(fault: Fault) -> None:
    assert_on_time(three_voters(7), fault)


@pytest.mark.slow
@pytest.mark.parametrize("tenths", range(0, 10, 2))
def test_runs_start_on_time_during_the_slowest_failover_on_etcd(tenths: int) -> None:
    """The leader loses contact with the other agents, but renews its etcd lease once more. No other agent can take over
    until that lease expires."""

    def isolate(host: Host) -> None:
        world.split([host])
        world.later(world.timing.etcd_lease_us // RENEWALS_PER_LEASE, lambda: etcd_of(world).cut_off.add(host))

    world = on_etcd(tenths, has_mdns=True)
    world.run_for(tenths / 10)
    assert_on_time(world, isolate)


def assert_on_time(world: Cluster, fault: Fault) -> None:
    """Apply a fault to the leader, and assert that both other machines run every tick on time, until well after the
    last tick that the old leader had scheduled."""
    world.lasts_us = 1000
    uid = put(world, "tick", concurrency="allow")
    world.run_for(4)
    old = led(world)
    first_s = old.now().wall_us // SECOND_US - 1
    fault(old)
    world.run_for(10)
    assert led(world) is not old
    for host in world.hosts:
        if host is old:
            continue
        runs = [one for one in runs_of(world, uid) if one.node_id == host.node_id]
        runs = [one for one in runs if first_s <= one.scheduled_wall_us // SECOND_US < first_s + 10]
        assert [one.status for one in runs] == [Status.SUCCESS] * 10
        late_us = max(abs(world.late_us[one.id]) for one in runs)
        assert late_us <= LATE_US_MAX, f"a run on {host.name} started {late_us} us off its tick"
