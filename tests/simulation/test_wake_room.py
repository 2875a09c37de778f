"""One server wakes a dark room, which has more machines than fit into one log entry."""

from __future__ import annotations

from collections import Counter

import pytest

from meshcron.core.leader.wake.waker import MACHINES_MAX
from tests.simulation.condition_scenes import finish
from tests.simulation.scenes import put, run_now, runs_of
from tests.simulation.wake_scenes import OFFICE, Lan, short_times

pytestmark = pytest.mark.slow

PCS = [f"pc{number:02}" for number in range(1, 31)]
ROOM = {"role": "pc"}


@pytest.fixture
def lan():
    """A server, and 30 PCs that have just lost their power."""
    assert len(PCS) > MACHINES_MAX
    with short_times():
        lan = Lan(**dict.fromkeys(PCS, OFFICE))
        lan.power_off(*lan.workers, wait=0)
        yield lan


def results(lan, uid):
    return sorted((one.agent, one.status.value) for one in runs_of(lan.world, uid))


@pytest.mark.parametrize("trigger", ["schedule", "manual"])
def test_all_machines_of_a_dark_room_are_woken_and_run_the_job_once(lan, trigger):
    world = lan.world
    uid = put(world, "update", lan.at(25) if trigger == "schedule" else "@manually", tags=ROOM, wake=True)
    world.run_for(15)
    if trigger == "manual":
        run_now(world, "update")
    world.run_for(12)
    finish(world, uid)
    assert results(lan, uid) == [(name, "success") for name in PCS]
    assert max(Counter(at_us for at_us, _, _ in lan.packets).values()) == MACHINES_MAX
    assert lan.woken[-1] == ("update", " ".join(PCS))


def test_machines_that_ignore_the_packets_do_not_keep_the_others_from_being_woken(lan):
    """The machines that fill the first entry stay off, so they keep getting packets."""
    world = lan.world
    by_number = [world.by_node(one.node_id) for _, one in sorted(world.leader().agent.state.members.items())]
    pcs = [one for one in by_number if one in lan.workers]
    for pc in pcs[:MACHINES_MAX]:
        del lan.asleep[pc]
    uid = put(world, "update", lan.at(25), tags=ROOM, wake=True)
    world.run_for(30)
    assert lan.targets == set(PCS)
    assert results(lan, uid) == sorted((pc.name, "success" if pc.is_up else "armed") for pc in pcs)
    assert [pc for pc in pcs if pc.is_up] == pcs[MACHINES_MAX:]
