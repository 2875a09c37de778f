"""A woken machine sleeps again after a job has rebooted it, and stays on after any other boot."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from tests.simulation.condition_scenes import fail_over, finish, records, start
from tests.simulation.scenes import ask, at_end, led, put, standing
from tests.simulation.wake_scenes import OFFICE, Lan, short_times

pytestmark = pytest.mark.slow

IDLE_S = 4
ON_NAS = {"tags": {"role": "nas"}, "wake": True}


@pytest.fixture(autouse=True)
def _short_times():
    with short_times():
        yield


def asleep(voters=1, *, on_etcd=False, down_s=12):
    """Return a LAN with a sleeping NAS. A job's reboot takes it `down_s` seconds; None = it does not return."""
    lan = Lan(voters, on_etcd=on_etcd, idle_after=IDLE_S, sleeps=True, nas=OFFICE)
    [nas] = lan.workers

    def reboot(host, _execution):
        lan.world.later(2000, lambda: host.reboot(None))
        if down_s:
            lan.world.later(down_s * SECOND_US, lambda: lan.power_on(host))

    lan.world.conditions.reboot = reboot
    lan.suspend(nas)
    return lan, lan.world, nas


def why_stays_on(host):
    """Return the reason that an agent shows for the NAS."""
    return next(one.stays_on for one in standing(host).member_views() if one.name == "nas")


@pytest.mark.parametrize(("event", "on_etcd"), [("", False), ("fail over", False), ("fail over", True)])
def test_a_machine_that_a_job_has_woken_and_rebooted_sleeps_again_and_is_not_listed_as_woken(event, on_etcd):
    lan, world, _ = asleep(3 if event else 1, on_etcd=on_etcd)
    uid = put(world, "update", lan.at(3), reboots=True, **ON_NAS)
    put(world, "child", "@manually", parent_jobs=("update",), tags={"role": "nas"})
    assert world.run_until(lambda: lan.woken, 15)
    world.run_for(3)
    if event:
        fail_over(world)
    finish(world, uid)
    world.run_for(4 * IDLE_S)
    assert records(world, uid) == [("success", "")]
    assert (lan.woken, len(lan.idled)) == ([("update", "nas"), ("child", None)], 1)
    at_end(world)


def test_a_machine_sleeps_again_if_one_job_has_woken_it_and_others_have_rebooted_it():
    lan, world, _ = asleep()
    finish(world, start(world, "backup", **ON_NAS))
    for name in ("kernel", "firmware"):
        finish(world, start(world, name, tags={"role": "nas"}, reboots=True))
    world.run_for(4 * IDLE_S)
    assert len(lan.idled) == 1


def test_no_reason_to_stay_on_is_shown_from_the_wake_up_over_a_reboot_until_the_idle_command():
    lan, world, _ = asleep()
    put(world, "update", lan.at(3), reboots=True, **ON_NAS)
    shown = set()
    assert world.run_until(lambda: lan.idled or shown.add(why_stays_on(led(world))), 60)
    world.run_for(2)
    assert (shown, why_stays_on(led(world))) == ({""}, "its when_idle command has already run")


@pytest.mark.parametrize("how", ["power button", "power cut", "meshcron wake"])
def test_every_replica_shows_why_a_machine_stays_on_after_a_backup(how):
    lan, world, nas = asleep(voters=3)
    if how == "meshcron wake":
        ask(world, commands.WakeMember("nas"))
    elif how == "power cut":
        finish(world, start(world, "first", **ON_NAS))
        lan.power_off(nas, wakes_in=None, wait=10)
    lan.asleep.pop(nas, None)
    lan.power_on(nas)
    world.run_for(3)
    finish(world, start(world, **ON_NAS))
    world.run_for(4 * IDLE_S)
    why = '"meshcron wake" keeps it on' if how == "meshcron wake" else "it was not switched on by a job"
    assert (lan.idled, [why_stays_on(host) for host in world.hosts[:3]]) == ([], [why] * 3)
    lan.suspend(nas)
    assert why_stays_on(led(world)) == ""


@pytest.mark.parametrize("how", ["power button", "meshcron wake", "meshcron wake during the reboot"])
def test_a_machine_that_a_user_wants_on_stays_on_after_a_job_has_rebooted_it(how):
    lan, world, nas = asleep()
    if how == "power button":
        nas.resume()
    elif how == "meshcron wake":
        ask(world, commands.WakeMember("nas"))
    world.run_for(3)
    uid = start(world, reboots=True, **ON_NAS)
    assert world.run_until(lambda: lan.woken, 15)
    world.run_for(5)
    if "during" in how:
        ask(world, commands.WakeMember("nas"))
    finish(world, uid)
    world.run_for(4 * IDLE_S)
    assert (records(world, uid), lan.idled) == ([("success", "")], [])


def test_a_machine_that_has_not_returned_from_a_reboot_stays_on_when_a_user_switches_it_on():
    lan, world, nas = asleep(down_s=None)
    uid = start(world, reboots=True, timeout_us=15 * SECOND_US, **ON_NAS)
    assert world.run_until(lambda: lan.woken, 15)
    finish(world, uid, seconds=200)
    world.run_for(15)
    lan.power_on(nas)
    world.run_for(4 * IDLE_S)
    assert (led(world).agent.ring.failed, lan.idled) == (set(), [])
