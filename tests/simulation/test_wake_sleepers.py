"""Wake-on-LAN for a machine that has only just fallen asleep, with the product's real timings."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.notices import Receiver
from tests.simulation.condition_scenes import alerts, finish, records, start
from tests.simulation.scenes import add_receiver, ask, at_end, put, run_now, runs_of
from tests.simulation.wake_scenes import OFFICE, Lan

pytestmark = pytest.mark.slow

IDLE_S = 4
ON_NAS = {"tags": {"role": "nas"}, "wake": True}
NEEDS_NAS = {"tags": {"role": "server"}, "needs": ("nas",), "wake": True}
GAVE_UP = "gave up waiting for nas to wake up: start_deadline is 20 s"
SUCCESS = [("success", "")]


def home():
    lan = Lan(idle_after=IDLE_S, sleeps=True, nas=OFFICE)
    lan.world.run_for(1 - lan.world.true_wall_us % SECOND_US / SECOND_US)
    return lan, lan.world, lan.workers[0]


def woken_by_a_run(lasts=0.5):
    lan, world, nas = home()
    lan.suspend(nas)
    world.lasts_us = int(lasts * SECOND_US)
    uid = start(world, **ON_NAS)
    assert world.run_until(lambda: lan.woken, 5)
    lan.packets.clear()
    return lan, world, nas, uid


@pytest.mark.parametrize("job", [ON_NAS, NEEDS_NAS], ids=["on", "needs"])
@pytest.mark.parametrize("before_tick", [13, 3.5, 2, 0.3])
def test_a_machine_that_suspends_just_before_a_tick_is_woken_to_run_the_job(before_tick, job):
    lan, world, nas = home()
    world.lasts_us = 6 * SECOND_US
    uid = put(world, "job", lan.at(15), **job)
    world.run_for(15 - before_tick - world.true_wall_us % SECOND_US / SECOND_US)
    lan.suspend(nas, wait=4)
    assert lan.targets == {"nas"}
    assert world.run_until(lambda: lan.idled, 30)
    assert (records(world, uid), len(lan.woken)) == (SUCCESS, 1)
    at_end(world)


def test_a_started_run_wakes_its_machine_if_the_machine_suspends():
    lan, world, nas = home()
    world.lasts_us = 3 * SECOND_US
    uid = start(world, **ON_NAS)
    lan.suspend(nas, wait=0)
    assert world.run_until(lambda: lan.idled, 15)
    assert (records(world, uid), len(lan.packets)) == (SUCCESS, 1)


@pytest.mark.parametrize(("command", "after"), [("suspend", 0), ("suspend", 1.25), ("suspend", 5), ("poweroff", 1)])
def test_a_manual_run_wakes_a_machine_that_its_when_idle_command_has_just_put_to_sleep(command, after):
    lan, world, nas, uid = woken_by_a_run()
    assert world.run_until(lambda: lan.idled, IDLE_S + 3)
    if command == "suspend":
        lan.suspend(nas, wait=after)
    else:
        nas.reboot(None)
        lan.asleep[nas] = SECOND_US
        world.run_for(after)
    run_now(world, "job")
    assert world.run_until(lambda: len(lan.woken) == 2, 9)
    assert world.run_until(lambda: len(lan.idled) == 2, IDLE_S + 3)
    assert (records(world, uid), lan.woken) == (SUCCESS * 2, [("job", "nas")] * 2)


@pytest.mark.parametrize("was_idle", [False, True])
def test_a_machine_that_a_user_reboots_gets_no_wake_packet_and_stays_on(was_idle):
    """A user resumes a sleeping NAS and reboots it. A run is requested during the reboot, and starts afterwards. The
    user turned the NAS on, so the `when_idle` command must not put it back to sleep."""
    lan, world, nas, uid = woken_by_a_run()
    assert world.run_until(lambda: lan.idled or not was_idle, IDLE_S + 3)
    world.run_for(1)
    lan.suspend(nas, wakes_in=None, wait=121)
    nas.resume()
    world.run_for(3)
    nas.reboot(None)
    world.run_for(2)
    run_now(world, "job")
    world.run_for(10)
    lan.power_on(nas)
    finish(world, uid)
    world.run_for(2 * IDLE_S)
    assert (lan.packets, lan.woken[1:], len(lan.idled)) == ([], [("job", "")], was_idle)


def test_a_woken_machine_still_goes_back_to_sleep_after_a_short_network_outage():
    """A machine is woken for a job, and is briefly unreachable during the run. It therefore gets another wake packet.
    Its `when_idle` command must still run after the job."""
    lan, world, nas, uid = woken_by_a_run(lasts=10)
    world.run_for(2)
    world.split([nas])
    assert world.run_until(lambda: lan.packets, 5)
    world.heal()
    assert world.run_until(lambda: lan.idled, 20)
    assert records(world, uid) == SUCCESS


def test_a_run_is_notified_as_missed_if_its_machine_ignores_all_wake_packets():
    """A machine falls asleep, and five wake packets do not wake it. The job's next run is skipped, and a `missed`
    notification is sent."""
    lan, world, nas = home()
    add_receiver(world, "ops", Receiver(kind="webhook", to="http://localhost/"))
    uid = put(world, "job", "0 * * * * *", start_deadline_us=20 * SECOND_US, concurrency="forbid", **ON_NAS)
    assert world.run_until(nas.agent.runner.open_orders, 60)
    lan.suspend(nas, wakes_in=None, wait=90)
    # The first run was accepted before the sleep and may have started, so it stays open.
    assert records(world, uid)[1:] == [("skipped", GAVE_UP)]
    assert (alerts(world), len(lan.packets)) == ([("missed", GAVE_UP)], 5)


def test_the_when_idle_command_still_runs_if_the_machine_slept_in_the_middle_of_a_job():
    """A machine suspends during a run, and ignores wake packets for 30 s. It then wakes, finishes the run, and runs its
    `when_idle` command."""
    lan, world, nas = home()
    world.lasts_us = 3 * IDLE_S * SECOND_US
    uid = start(world, **ON_NAS)
    lan.suspend(nas, wakes_in=None, wait=30)
    lan.asleep[nas] = SECOND_US
    assert world.run_until(lambda: lan.idled, 40)
    assert records(world, uid) == SUCCESS


@pytest.mark.parametrize("why", ["no wake", "killed", "machine paused", "the command suspends what it needs"])
def test_no_wake_packet_is_sent_if_a_running_job_has_no_reason_to_wake_a_sleeping_machine(why):
    lan, world, nas = home()
    world.lasts_us = 30 * SECOND_US
    uid = put(world, "job", lan.at(2), **(NEEDS_NAS if "needs" in why else ON_NAS | {"wake": why != "no wake"}))
    world.run_for(3.5)
    lan.suspend(nas, wait=0)
    if why == "killed":
        ask(world, commands.StopRun(runs_of(world, uid)[0].run_id))
    elif why == "machine paused":
        ask(world, commands.SetPaused(paused=True, tag="role=nas"))
    world.run_for(4)
    assert (len(lan.woken), lan.packets) == (1, [])
