"""`when_idle`: when a machine that a job has woken runs its command, and when it does not."""

from __future__ import annotations

import pytest

from meshcron.core import events
from meshcron.domain import commands
from meshcron.domain.constants import INDEFINITE_US, SECOND_US
from meshcron.formats import messages
from meshcron.formats.ledger_messages import Fence
from tests.simulation.scenes import ask, at_end, changed, follower, led, put, run_now, runs_of
from tests.simulation.wake_scenes import OFFICE, Lan, short_times

pytestmark = pytest.mark.slow

IDLE_S = 4
BACKUP = {"tags": {"role": "server:1"}, "needs": ("nas",)}
ON_NAS = {"tags": {"role": "nas"}}


@pytest.fixture(autouse=True)
def _short_times():
    with short_times():
        yield


def woken(voters=1, **more):
    """Return a LAN in which a job has woken the NAS and has just ended. Nothing powers the NAS off, so a second
    `when_idle` would be seen."""
    lan = Lan(voters, idle_after=IDLE_S, nas=OFFICE, **more)
    put(lan.world, "backup", "@manually", wake=True, **BACKUP)
    lan.power_off(lan.workers[0])
    back_up(lan)
    return lan


def back_up(lan):
    before = len(lan.woken)
    run_now(lan.world, "backup")
    assert lan.world.run_until(lambda: len(lan.woken) > before and not led(lan.world).agent.state.open, 15)


def idles_once(lan, earliest, latest):
    """Assert that the command runs between these seconds from now, and not again."""
    began_us = lan.world.now_us
    lan.world.run_for(latest + 2 * IDLE_S)
    [(at_us, host)] = lan.idled
    assert host.name == "nas"
    assert earliest - 0.1 <= (at_us - began_us) / SECOND_US <= latest


def stays_on(lan):
    lan.world.run_for(3 * IDLE_S)
    assert lan.idled == []


@pytest.mark.parametrize("on_etcd", [False, True])
@pytest.mark.parametrize("event", ["", "fail over", "leader restarts", "agent restarts"])
def test_the_when_idle_command_runs_only_once_and_only_after_the_last_job_has_ended(event, on_etcd):
    """A machine is woken for one job, and then runs a second. Its `when_idle` command runs once, after the second job.
    Leader failovers and agent restarts along the way do not change that."""
    lan = woken(3 if event == "fail over" else 1, on_etcd=on_etcd)
    world, [nas] = lan.world, lan.workers

    def disturb():
        if event:
            host = nas if event == "agent restarts" else led(world)
            host.crash()
            world.later(3 * SECOND_US if event == "fail over" else 0, host.start)

    world.lasts_us = 25 * SECOND_US
    uid = put(world, "scrub", "@manually", **ON_NAS)
    run_now(world, "scrub")
    world.run_for(1)
    disturb()
    assert world.run_until(lambda: runs_of(world, uid)[0].status.final if world.leader() else False, 30)
    world.run_for(IDLE_S - 1)
    disturb()
    assert lan.idled == []
    assert world.run_until(lambda: lan.idled, 20)
    disturb()
    world.run_for(20)
    assert [host for _, host in lan.idled] == [nas]
    at_end(world)


def test_the_when_idle_command_runs_if_a_job_woke_the_machine_but_not_if_a_user_did():
    lan = woken()
    [nas] = lan.workers
    for _ in range(2):
        idles_once(lan, IDLE_S, IDLE_S + 1.1)
        lan.idled.clear()
        lan.suspend(nas, wakes_in=None)
        nas.resume()
        stays_on(lan)
        lan.suspend(nas)
        back_up(lan)
    idles_once(lan, IDLE_S, IDLE_S + 1.1)


@pytest.mark.parametrize("job", [BACKUP, ON_NAS, ON_NAS | {"standalone": True}], ids=["needs", "on", "standalone"])
def test_a_job_that_is_due_soon_postpones_the_when_idle_command_until_after_its_run(job):
    lan = woken()
    lan.world.lasts_us = 1000
    put(lan.world, "other", lan.at(2 * IDLE_S - 1), **job)
    assert lan.world.run_until(lambda: len(lan.woken) == 2, 2 * IDLE_S)
    idles_once(lan, IDLE_S, IDLE_S + 1.5)


@pytest.mark.parametrize("why", ["later", "elsewhere", "paused", "blackout", "disabled", "laptop is away"])
def test_the_when_idle_command_is_not_delayed_by_a_job_that_will_not_run_on_the_machine_soon(why):
    lan = woken(laptop=None)
    more = {
        "elsewhere": {"tags": {"role": "server"}},
        "paused": ON_NAS | {"paused_until": INDEFINITE_US},
        "blackout": ON_NAS | {"blackout": ("00:00-24:00",)},
        "disabled": ON_NAS | {"disabled": True},
        "laptop is away": {"tags": {"role": "laptop"}, "needs": ("nas",)},
    }
    lan.power_off(lan.workers[1], wakes_in=None, wait=2)
    put(lan.world, "other", "@every 60s" if why == "later" else "@every 1s", **more.get(why, ON_NAS))
    idles_once(lan, 1, IDLE_S)


@pytest.mark.parametrize("holder", ["nas", "server"])
def test_a_container_job_keeps_only_the_machine_with_the_container_on(holder):
    lan = woken()
    lan.world.hosts[holder == "nas"].containers = ["db"]
    put(lan.world, "dump", "@every 7s" if holder == "nas" else "@every 1s", container="db")
    lan.world.run_for(4 * IDLE_S)
    assert (len(lan.woken) > 2, bool(lan.idled)) == (True, holder == "server")


def test_a_machine_stays_on_if_a_paused_job_will_resume_and_run_on_it_soon():
    lan = woken()
    put(lan.world, "other", "@every 1s", paused_until=lan.world.true_wall_us + (2 * IDLE_S - 1) * SECOND_US, **ON_NAS)
    stays_on(lan)


def test_a_machine_woken_for_a_tick_stays_on_despite_a_short_idle_after():
    lan = Lan(idle_after=1, nas=OFFICE)
    lan.power_off(*lan.workers)
    with changed("meshcron.core.leader.wake.demands.AHEAD_US", 15 * SECOND_US):
        put(lan.world, "backup", lan.at(15), wake=True, **BACKUP)
        assert lan.world.run_until(lambda: lan.woken, 16)
    idles_once(lan, 1.5, 2.6)


@pytest.mark.parametrize(("what", "is_due"), [("check", True), ("retry", True), ("late retry", False)])
def test_a_waiting_run_that_is_due_soon_keeps_the_machine_on(what, is_due):
    lan = woken()
    world = lan.world
    world.conditions.passes = world.conditions.fails = lambda _host: what != "check"
    delay_us = (2 * IDLE_S - 1 if is_due else 60) * SECOND_US
    more = {"only_if": "check"} if what == "check" else {"retries": 1, "retry_delay_us": delay_us}
    put(world, "other", "@manually", **BACKUP, **more)
    run_now(world, "other")
    world.run_for(2 * IDLE_S + 1)
    assert bool(lan.idled) != is_due


@pytest.mark.parametrize("why", ["always on", "woken by a user", "kept on by a user", "rebooted"])
def test_when_idle_never_runs_on_a_machine_that_is_on_for_another_reason(why):
    lan = Lan(idle_after=IDLE_S, nas=OFFICE) if why in ("always on", "woken by a user") else woken()
    world, [nas] = lan.world, lan.workers
    if why == "woken by a user":
        lan.power_off(nas)
    if "user" in why:
        ask(world, commands.WakeMember("nas"))
    if why == "rebooted":
        lan.power_off(nas, wakes_in=None)
        lan.power_on(nas)
    put(world, "backup", "@manually", wake=True, **BACKUP)
    back_up(lan)
    stays_on(lan)


def test_pausing_a_machine_postpones_when_idle():
    lan = woken()
    ask(lan.world, commands.SetPaused(paused=True, tag="role=nas"))
    stays_on(lan)
    ask(lan.world, commands.SetPaused(paused=False, tag="role=nas"))
    idles_once(lan, IDLE_S - 1.1, IDLE_S + 1.1)


def test_when_idle_does_not_run_without_a_leader():
    lan = woken(3)
    gone = [one for one in lan.world.hosts[:3] if one is not led(lan.world)]
    lan.power_off(*gone, wakes_in=None)
    stays_on(lan)
    gone[0].start()
    led(lan.world)
    idles_once(lan, IDLE_S, 15)


def test_when_idle_never_runs_on_a_voter():
    lan = Lan(3)
    sleeper = follower(lan.world)
    sleeper.idle_after_us = IDLE_S * SECOND_US
    put(lan.world, "backup", "@manually", tags={"role": "server:1"}, needs=(sleeper.name,), wake=True)
    lan.power_off(sleeper)
    back_up(lan)
    assert lan.woken == [("backup", sleeper.name)]
    stays_on(lan)


def test_the_leader_repeats_a_lost_request_to_run_the_when_idle_command():
    """The leader's requests to run the `when_idle` command do not reach a machine. The machine ignores one that arrives
    much later. It runs the command once a new request gets through."""
    lan = woken()
    world, [nas], held = lan.world, lan.workers, []
    world.hold = lambda _source, _to, message: isinstance(message, messages.Idle) and not held.append(message)
    stays_on(lan)
    nas.give(events.MessageReceived(led(world).node_id, held[0]))
    stays_on(lan)
    world.hold = None
    idles_once(lan, 0, 1.1)


@pytest.mark.parametrize("sender", ["leader", "old leader", "worker"])
def test_only_the_current_leader_can_tell_a_machine_to_run_when_idle(sender):
    lan = Lan(idle_after=IDLE_S, nas=OFFICE, other=None)
    world, (nas, other) = lan.world, lan.workers
    put(world, "job", "@manually", **ON_NAS)
    run_now(world, "job")
    world.run_for(2)
    message = messages.Idle(Fence(0, led(world).agent.ledger.term - (sender == "old leader")), 1, INDEFINITE_US)
    nas.give(events.MessageReceived((other if sender == "worker" else led(world)).node_id, message))
    world.run_for(1)
    assert len(lan.idled) == (sender == "leader")


@pytest.mark.parametrize("event", ["", "a job runs", "agent restarts"])
@pytest.mark.parametrize("fails_after", [0.01, 3])
def test_a_failed_when_idle_command_is_retried_after_another_idle_period(fails_after, event):
    """The `when_idle` command fails, either at once or after 3 s. The machine runs it again after it has been idle for
    `idle_after`."""
    lan = woken()
    world, [nas] = lan.world, lan.workers
    assert world.run_until(lambda: lan.idled, IDLE_S + 2)
    for _ in range(2):
        lan.idled.clear()
        # Depending on this delay, the leader may or may not have seen that the command ran.
        world.run_for(fails_after)
        nas.give(events.WhenIdleFailed())
        world.run_for(0.1)
        if event == "a job runs":
            world.run_for(IDLE_S - 2)
            back_up(lan)
        elif event == "agent restarts":
            world.run_for(IDLE_S - 0.2)
            nas.crash()
            nas.start()
        idles_once(lan, 0 if event == "agent restarts" else IDLE_S - 0.1, IDLE_S + 3)
