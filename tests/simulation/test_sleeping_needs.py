"""A run that returns from sleep gets back the machines that it needs."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import SECOND_US
from tests.simulation.condition_scenes import fail_over, finish, records, start
from tests.simulation.scenes import at_end, changed
from tests.simulation.wake_scenes import OFFICE, Lan, short_times

pytestmark = pytest.mark.slow

IDLE_S = 4
MARGIN_S = 5


@pytest.fixture(autouse=True)
def _short_times():
    with short_times(), changed("meshcron.core.leader.wake.demands.AROUND_SLEEP_US", MARGIN_S * SECOND_US):
        yield


def backing_up(voters=1, *, on_etcd=False):
    """Return a LAN in which the laptop's backup has woken the NAS, and has 40 s of work left."""
    lan = Lan(voters, on_etcd=on_etcd, idle_after=IDLE_S, sleeps=True, nas=OFFICE, laptop=OFFICE)
    nas, laptop = lan.workers
    lan.suspend(nas)
    lan.world.lasts_us = 40 * SECOND_US
    uid = start(lan.world, tags={"role": "laptop"}, needs=("nas",), wake=True)
    assert lan.world.run_until(lambda: lan.woken, 10)
    lan.world.run_for(1)
    lan.packets.clear()
    return lan, nas, laptop, uid


def nas_packets(lan):
    return sum(target.name == "nas" for _, _, target in lan.packets)


def close_lid_until_idle(lan, laptop):
    before = len(lan.idled)
    lan.suspend(laptop, wakes_in=None, wait=0)
    assert lan.world.run_until(lambda: len(lan.idled) > before, 20)


@pytest.mark.parametrize(("event", "on_etcd"), [("", False), ("fail over", False), ("fail over", True)])
def test_a_run_that_returns_from_sleep_wakes_the_machine_that_it_needs_each_time(event, on_etcd):
    lan, nas, laptop, uid = backing_up(3 if event else 1, on_etcd=on_etcd)
    for count in (1, 2):
        close_lid_until_idle(lan, laptop)
        lan.packets.clear()
        lan.suspend(nas, wait=20)
        if event:
            fail_over(lan.world)
        assert nas_packets(lan) == 0
        laptop.resume()
        assert lan.world.run_until(lambda: not nas.is_asleep, 15)
        lan.world.run_for(IDLE_S + 3)
        assert len(lan.idled) == count
    finish(lan.world, uid)
    assert lan.world.run_until(lambda: len(lan.idled) == 3, IDLE_S + 3)
    assert records(lan.world, uid) == [("success", "")]
    at_end(lan.world)


def test_a_needed_machine_is_woken_if_its_idle_command_takes_effect_just_after_the_run_has_returned():
    lan, nas, laptop, _ = backing_up()
    close_lid_until_idle(lan, laptop)
    laptop.resume()
    lan.world.run_for(MARGIN_S - 1)
    lan.suspend(nas, wait=0)
    assert lan.world.run_until(lambda: not nas.is_asleep, 8)


@pytest.mark.parametrize("when", ["before the sleep", "after the sleep"])
def test_a_needed_machine_that_goes_offline_while_the_run_is_awake_is_left_alone(when):
    lan, nas, laptop, _ = backing_up()
    if when == "before the sleep":
        lan.suspend(nas, wait=MARGIN_S + 3)
    lan.suspend(laptop, wakes_in=None, wait=6)
    laptop.resume()
    lan.world.run_for(MARGIN_S + 4)
    if when == "after the sleep":
        lan.suspend(nas)
    lan.world.run_for(10)
    assert (nas_packets(lan), len(laptop.processes)) == (0, 1)
