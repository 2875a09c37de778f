"""The history of runs stays complete when machines die, restart or have a wrong clock."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable

import pytest

from meshcron.core.members.descriptions import KEY
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from tests.selection import in_ci
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.network import LAN, Card
from tests.simulation.scenes import at_end, follower, formed_cluster, led, put, runs_of, voters_are


def restart_all_but(world: Cluster, dead: Host) -> None:
    """Crash one machine permanently, and restart all the others five seconds later."""
    dead.crash()
    world.run_for(5)
    others = [host for host in world.hosts if host is not dead]
    for host in others:
        host.crash()
    for host in others:
        host.start()


@pytest.mark.slow
@pytest.mark.parametrize("tags", [None, {"at": "2"}], ids=["on all agents", "by tag"])
def test_the_ticks_of_a_dead_agent_are_still_recorded_after_the_other_agents_restart(
    tags: dict[str, str] | None,
) -> None:
    """One of three agents is killed, and then the other two restart. Although neither has had contact with the dead
    agent since, each tick is recorded for it as `skipped: agent down`."""
    world = formed_cluster(81)
    dead = world.hosts[2]
    uid = put(world, "tick", tags=tags, concurrency="allow")
    world.run_for(3)
    restart_all_but(world, dead)
    world.run_for(13)
    before = {one.id for one in runs_of(world, uid)}
    world.run_for(6)
    reasons = [one.reason for one in runs_of(world, uid) if one.id not in before and one.node_id == dead.node_id]
    assert len(reasons) >= 5
    assert {one.partition(":")[0] for one in reasons} == {"agent down"}
    dead.start()
    at_end(world)


@pytest.mark.slow
def test_a_leader_reads_the_tags_of_a_dead_member_from_the_log() -> None:
    """A member dies, and the other agents lose their local copy of its tags. The leader must still know that a job
    selects this member, and record the job's ticks as `agent down`."""
    world = Cluster(82)
    for at in range(3):
        world.add({"role": "web", "at": str(at)})
    for host in world.hosts:
        host.start()
    voters_are(world, 3)
    dead = world.hosts[2]
    uid = put(world, "tick", tags={"at": "2"}, concurrency="allow")
    world.run_for(3)
    dead.crash()
    world.run_for(5)
    for host in world.hosts[:2]:
        host.crash()
        # The others now know only the log, as if they had joined later.
        del host.disk.tables["meta"][KEY + dead.node_id]
    for host in world.hosts[:2]:
        host.start()
    world.run_for(19)
    reasons = [one.reason.partition(":")[0] for one in runs_of(world, uid)][-5:]
    assert reasons == ["agent down"] * 5
    dead.start()
    at_end(world)


@pytest.mark.slow
@pytest.mark.parametrize("ahead_s", [300, -300])
def test_a_machine_with_a_wrong_clock_still_records_correct_start_and_end_times(ahead_s: int) -> None:
    """The clock of one machine is five minutes ahead or behind. The records of its runs must still show punctual starts
    and plausible durations."""
    world = formed_cluster(83)
    wrong = follower(world)
    wrong.turn_clock(ahead_s * SECOND_US)
    world.run_for(6)
    uid = put(world, "tick", tags={"at": str(wrong.number)}, concurrency="allow")
    world.lasts_us = SECOND_US // 2
    world.run_for(8)
    ended = [one for one in runs_of(world, uid) if one.status is Status.SUCCESS]
    assert len(ended) >= 5
    for one in ended:
        assert abs(one.started_wall_us - one.scheduled_wall_us) < SECOND_US
        assert 0 < one.finished_wall_us - one.started_wall_us < 2 * SECOND_US
    at_end(world)


def power_cut(world: Cluster) -> None:
    """All machines lose their power, and come back one after the other with new addresses from DHCP."""
    for host in world.hosts:
        host.crash()
    for at, host in enumerate(world.hosts):
        host.cards = (Card(LAN, f"192.168.7.{at + 1}"),)
        host.start()
        world.run_for(1)


def rolling_restart(world: Cluster) -> None:
    """One machine after the other is restarted."""
    for host in world.hosts:
        host.crash()
        world.run_for(2)
        host.start()
        world.run_for(4)


def sleeping_laptop(world: Cluster) -> None:
    """The machine that leads sleeps for a minute."""
    led(world).pause(60 * SECOND_US)
    world.run_for(65)


def new_addresses(world: Cluster) -> None:
    """DHCP gives all machines other addresses while they run."""
    for at, host in enumerate(world.hosts):
        host.plug(Card(LAN, f"192.168.9.{at + 1}"))
    world.run_for(10)


@pytest.mark.slow
@pytest.mark.parametrize("trouble", in_ci([power_cut, rolling_restart, sleeping_laptop, new_addresses], power_cut))
def test_every_tick_has_one_record_for_each_of_five_machines(trouble: Callable[[Cluster], None]) -> None:
    """A job runs every second on five machines while faults occur. Each tick must get exactly one record for each
    machine."""
    world = formed_cluster(84, hosts=5)
    uid = put(world, "tick", concurrency="allow")
    world.lasts_us = SECOND_US // 2
    world.run_for(5)
    trouble(world)
    world.run_for(15)
    at_end(world)
    everyone = sorted(host.node_id for host in world.hosts)
    settled_us = max(one.scheduled_wall_us for one in runs_of(world, uid)) - 8 * SECOND_US
    recorded: dict[int, list[str]] = defaultdict(list)
    for one in runs_of(world, uid):
        # Missed ticks may instead share one record, which names no machine.
        if one.node_id and one.scheduled_wall_us < settled_us:
            recorded[one.scheduled_wall_us].append(one.node_id)
    assert len(recorded) > 15
    assert {tick: sorted(nodes) for tick, nodes in recorded.items() if sorted(nodes) != everyone} == {}
