"""Tests that a machine catches up on the runs that it missed while it was offline."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import UTC, datetime

import pytest

from meshcron.core.timing import LAN, Timing
from meshcron.domain.constants import HOUR_US, SECOND_US
from meshcron.domain.model import Execution, Status
from meshcron.formats import messages
from tests.simulation.cluster import SHORT, Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import armed_at, at_end, changed, formed_cluster, led, put, runs_of, voters_are

HOUR_S = 3600

SLOW_TIMING = Timing(**{name: 600 * getattr(LAN, name) for name in LAN.__struct_fields__ if name != "agreed_us"})
"""A timing 600 times slower than the LAN's, so that a whole night needs few messages to simulate."""

TEN_MINUTES_US = 600 * SECOND_US


@pytest.fixture
def slow_polling() -> Iterator[None]:
    """Make the agents' periodic checks run only every ten minutes, to match SLOW_TIMING."""
    with (
        changed("meshcron.core.agent.WAKE_MAX_US", TEN_MINUTES_US),
        changed("meshcron.core.leader.leader.WATCH_US", TEN_MINUTES_US),
        changed("meshcron.core.joining.admission.LOOK_US", TEN_MINUTES_US),
    ):
        yield


def office(seed: int) -> tuple[Cluster, Host]:
    """Start three servers and a laptop with SLOW_TIMING."""
    world = Cluster(seed, SLOW_TIMING)
    world.lasts_us = SECOND_US
    for _ in range(3):
        world.add({"role": "server"}).start()
    laptop = world.add({"role": "laptop"}, can_vote=False)
    laptop.start()
    wait(world, lambda: (leader := world.leader()) is not None and len(leader.agent.ledger.voters) == 3)
    return world, laptop


def wait(world: Cluster, condition: Callable[[], bool]) -> None:
    """Run the simulation until a condition holds, for at most a day."""
    for _ in range(24 * 6):
        if condition():
            return
        world.run_for(600)
    raise AssertionError(f"it never comes\n{world.describe()}")


def run_to(world: Cluster, clock: str) -> None:
    """Run the simulation until the cluster's wall clock shows the time HH:MM."""
    host = led(world)
    now_us = host.agent.clock.wall_us(host.now())
    now = datetime.fromtimestamp(now_us / SECOND_US, UTC)
    hour, minute = map(int, clock.split(":"))
    seconds = ((hour - now.hour) * 60 + minute - now.minute) * 60 - now.second
    world.run_for(seconds % (24 * HOUR_S))


def summaries(runs: list[Execution]) -> list[tuple[str, Status, str, str]]:
    """Return the scheduled hour and start hour, the status, the trigger and the reason of each record."""
    return [
        (f"{hour_of(one.scheduled_wall_us)} {hour_of(one.started_wall_us)}", one.status, one.trigger, one.reason)
        for one in runs
    ]


def hour_of(wall_us: int) -> str:
    return f"{datetime.fromtimestamp(wall_us / SECOND_US, UTC):%H}" if wall_us else "-"


@pytest.mark.usefixtures("slow_polling")
@pytest.mark.slow
@pytest.mark.parametrize("leader_changes", [False, True])
def test_a_laptop_that_was_off_makes_its_backup_in_the_morning(leader_changes: bool) -> None:
    """A laptop is off from 22:00 to 09:00. A 02:00 job with a start deadline of 12 hours runs once when it returns. A
    job with the default deadline is skipped, and the reason names that deadline."""
    world, laptop = office(1)
    here = {"role": "laptop"}
    backup = put(world, "backup", "0 2 * * *", tags=here, start_deadline_us=12 * HOUR_US)
    usual = put(world, "usual", "0 2 * * *", tags=here)
    run_to(world, "22:00")
    laptop.crash()
    run_to(world, "02:30")
    down = "agent down: it starts when the agent is back"
    assert summaries(runs_of(world, backup)) == [("02 -", Status.ARMED, "catch_up", down)]
    if leader_changes:
        old = led(world)
        old.crash()
        wait(world, lambda: world.leader() not in (None, old))
        old.start()
    run_to(world, "09:00")
    late = "agent down for longer than start_deadline (1 h)"
    assert summaries(runs_of(world, usual)) == [("02 -", Status.SKIPPED, "catch_up", late)]
    laptop.start()
    run_to(world, "09:30")
    assert summaries(runs_of(world, backup)) == [("02 09", Status.SUCCESS, "catch_up", "")]
    assert sum(world.starts.values()) == 1


def lan_office(seed: int) -> tuple[Cluster, Host]:
    """Start three servers and a laptop with LAN timing."""
    world = Cluster(seed)
    world.lasts_us = SECOND_US // 2
    for _ in range(3):
        world.add({"role": "server"}).start()
    laptop = world.add({"role": "laptop"}, can_vote=False)
    laptop.start()
    voters_are(world, 3)
    return world, laptop


def outcomes(runs: list[Execution]) -> list[tuple[int, Status, str]]:
    """Attempt, status and reason of each record."""
    return [(one.attempt, one.status, one.reason) for one in runs]


@pytest.mark.slow
@pytest.mark.parametrize("restarted", [False, True])
def test_a_machine_without_power_stays_offline_under_a_new_leader(restarted):
    """A laptop loses power without closing its connections. Its run keeps waiting after a leader change, even if the
    new leader has never heard from the laptop."""
    world, laptop = lan_office(2)
    world.silent_chance = 1
    laptop.crash()
    world.run_for(3)
    uid = put(world, "daily", "20 0 8 * * *", tags={"role": "laptop"})
    assert world.run_until(lambda: bool(runs_of(world, uid)), 20)
    old = led(world)
    others = [host for host in world.hosts if host not in (old, laptop)]
    for host in others if restarted else ():
        host.crash()
        host.start()
        world.run_for(2)
    old.crash()
    assert not world.run_until(lambda: any(laptop.node_id not in host.agent.ring.failed for host in others), 12)
    laptop.start()
    world.run_for(10)
    assert outcomes(runs_of(world, uid)) == [(1, Status.SUCCESS, "")]


@pytest.mark.slow
def test_a_run_is_caught_up_if_its_machine_accepted_it_but_lost_power_before_the_start() -> None:
    """A laptop accepts a run, and loses power before the run is due. When it returns, it is too late for that attempt,
    which is recorded as skipped. A second attempt then succeeds."""
    world, laptop = lan_office(2)
    uid = put(world, "daily", "1 8 * * *", tags={"role": "laptop"})
    assert world.run_until(lambda: bool(armed_at(laptop)), 300)
    laptop.crash()
    world.run_for(150)
    assert outcomes(runs_of(world, uid)) == [(1, Status.LOST, "its agent is gone")]
    laptop.start()
    world.run_for(10)
    late_reason = "late: the agent was away; was lost: its agent is gone"
    assert sorted(outcomes(runs_of(world, uid))) == [(1, Status.SKIPPED, late_reason), (2, Status.SUCCESS, "")]
    at_end(world)


@pytest.mark.slow
def test_a_run_that_a_reboot_interrupted_stays_lost() -> None:
    """A reboot interrupts a run, and the agent reports it as `lost`. After a second reboot, the agent no longer
    remembers the run. The leader must not conclude that the run never started, and repeat it."""
    world, laptop = lan_office(2)
    uid = put(world, "daily", "1 8 * * *", tags={"role": "laptop"}, start_deadline_us=20 * SECOND_US)
    world.lasts_us = HOUR_US
    assert world.run_until(lambda: bool(laptop.processes), 300)
    for seconds in (25, 5):
        laptop.crash()
        laptop.processes.clear()
        laptop.start()
        world.run_for(seconds)
        assert [one.status for one in runs_of(world, uid)] == [Status.LOST]


@pytest.mark.slow
def test_a_run_whose_order_never_arrived_is_caught_up() -> None:
    """A laptop is powered off just as its order is sent, so the run is recorded as lost. When the laptop returns and
    confirms that the run never started, a second attempt runs."""
    world, laptop = lan_office(5)
    uid = put(world, "daily", "1 8 * * *", tags={"role": "laptop"})
    world.hold = lambda _source, to, message: to is laptop and isinstance(message, messages.Run)
    assert world.run_until(lambda: bool(runs_of(world, uid)), 300)
    laptop.crash()
    world.hold, world.hung = None, []
    world.run_for(150)
    assert outcomes(runs_of(world, uid)) == [(1, Status.LOST, "its agent is gone")]
    laptop.start()
    world.run_for(10)
    late_reason = "late: the agent was away; was lost: its agent is gone"
    assert sorted(outcomes(runs_of(world, uid))) == [(1, Status.SKIPPED, late_reason), (2, Status.SUCCESS, "")]
    at_end(world)


@pytest.mark.slow
def test_an_offline_machine_catches_up_only_one_missed_tick_by_default() -> None:
    """A job runs on all machines every 5 s, and the laptop is off for a minute. Each tick gets a record, and one missed
    tick runs. The other machines keep running the job, although it forbids overlap."""
    world, laptop = lan_office(3)
    uid = put(world, "often", "*/5 * * * * *", concurrency="forbid")
    world.run_for(10)
    assert world.run_until(lambda: not led(world).agent.state.open, 5)  # an open run would count until it is lost
    laptop.crash()
    world.run_for(61)
    theirs = [one for one in runs_of(world, uid) if one.node_id != laptop.node_id and one.status.final]
    assert {one.status for one in theirs} == {Status.SUCCESS}
    laptop.start()
    world.run_for(10)
    caught_up = [one for one in runs_of(world, uid) if one.trigger == "catch_up" and one.status is Status.SUCCESS]
    assert [one.node_id for one in caught_up] == [laptop.node_id]
    at_end(world)


@pytest.mark.slow
def test_with_catch_up_all_every_missed_tick_runs() -> None:
    world, laptop = lan_office(4)
    uid = put(world, "each", "*/5 * * * * *", tags={"role": "laptop"}, catch_up="all")
    world.run_for(7)
    laptop.crash()
    world.run_for(60)
    waiting = [one for one in runs_of(world, uid) if one.reason.startswith("agent down")]
    assert len(waiting) >= 10
    laptop.start()
    world.run_for(10)
    ran = {one.id: one.status for one in runs_of(world, uid)}
    assert {ran[one.id] for one in waiting} == {Status.SUCCESS}
    at_end(world)


@pytest.mark.parametrize("behind_s", [20, 100, 3600])
def test_a_worker_runs_jobs_after_the_only_voter_restarts_with_a_slow_clock(behind_s: int) -> None:
    """The only voter has no real-time clock, and boots with a time in the past. Cluster time is then behind what the
    worker last saw. The worker adjusts to it, and keeps running jobs."""
    world = Cluster(5, SHORT)
    voter, worker = world.add({}), world.add({"role": "worker"}, can_vote=False)
    voter.start()
    world.run_for(5)
    worker.start()
    world.run_for(5)
    uid = put(world, "often", "@every 5s", tags={"role": "worker"})
    world.run_for(12)
    voter.crash()
    world.run_for(100)
    voter.turn_clock(-behind_s * SECOND_US)
    voter.start()
    world.run_for(30)
    assert abs(worker.agent.clock.cluster_us(worker.now()) - voter.agent.clock.cluster_us(voter.now())) < SECOND_US
    before = {one.id for one in runs_of(world, uid)}
    world.run_for(30)
    finished = [one.status for one in runs_of(world, uid) if one.id not in before and one.status.final]
    assert len(finished) >= 5
    assert set(finished) <= {Status.SUCCESS, Status.FAILED}  # simulated processes fail at random


@pytest.mark.slow
def test_setting_the_clocks_back_an_hour_does_not_delay_a_queued_run() -> None:
    """A run is queued while its worker goes offline, and all clocks are then set back an hour. The run's scheduled time
    is now in the future. It must still start as soon as the worker returns."""
    world = formed_cluster(6, hosts=1, on_etcd=True)
    worker = world.add(can_vote=False)
    worker.start()
    world.run_for(2)
    world.lasts_us = 8 * SECOND_US
    uid = put(world, "queue", "*/3 * * * * *", concurrency="queue", catch_up="all")
    assert world.run_until(lambda: led(world).agent.state.has_queued("queued", uid), 10)
    world.lasts_us = 1000
    worker.crash()
    for host in world.hosts:
        host.turn_clock(-HOUR_US)

    def from_before_the_step() -> list[Execution]:
        waiting = (run for run in runs_of(world, uid) if run.awaits_agent)
        return [run for run in waiting if run.scheduled_wall_us > worker.now().wall_us + HOUR_US // 2]

    assert world.run_until(lambda: bool(from_before_the_step()), 200)
    (old,) = from_before_the_step()
    worker.start()
    assert world.run_until(lambda: world.starts[old.id] == 1, 15)
