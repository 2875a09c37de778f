"""Ten ways in which a standalone job could start twice, not at all, or be counted wrong."""

from __future__ import annotations

import copy

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import DAY_US, HOUR_US, SECOND_US
from meshcron.domain.model import History, Status
from meshcron.domain.reasons import MERGED, OVERLAP, WAS_LOST
from meshcron.errors import Conflict
from meshcron.formats import messages
from tests.simulation.host import Host
from tests.simulation.scenes import led, recover, run_now
from tests.simulation.standalone_scenes import Site, every, is_gapless, retry_after_shutdown

pytestmark = pytest.mark.usefixtures("prompt_recoveries")

# 1. The option is set while a tick is armed or waiting


@pytest.mark.parametrize("second", [0.0, 0.45, 0.97])
def test_making_a_job_standalone_while_ticks_are_armed_loses_no_tick(second: float) -> None:
    """A job becomes standalone after the leader has already dispatched its next ticks. Those ticks run as dispatched,
    and the holder schedules all later ticks itself."""
    site = Site()
    uid = site.add(standalone=False)
    site.run_to(3 + second)
    site.edit(uid, standalone=True)
    site.run(6)
    site.finish(uid)
    assert is_gapless(site.ticks(uid))
    assert {one.is_local for one in site.records(uid)} == {False, True}
    site.check_complete(uid)


def test_a_waiting_run_starts_exactly_once_if_its_job_is_made_standalone() -> None:
    """A run waits for its offline machine, and the job is then made standalone. When the machine returns, the leader
    starts the waiting run. The machine must not start the same tick again by itself."""
    site = Site()
    uid = site.add(schedule=every(60), standalone=False)
    site.worker.crash()
    tick = site.run_to(2, of=60)
    site.edit(uid, standalone=True)
    site.worker.start()
    site.run_to(1, of=60)
    assert site.ticks(uid) == [tick, tick + 60]
    site.check_complete(uid, 60)


# 2. The option is cleared, or the machine changed, as the holder is cut off

MOVES = [{"standalone": False, "tags": {"at": "0"}}, {"tags": {"at": "0"}}]


@pytest.mark.parametrize("move", [*MOVES, {"standalone": False}])
def test_moving_a_job_is_refused_while_its_holder_is_offline(move: dict[str, object]) -> None:
    site = Site()
    uid = site.add()
    site.cut_off(5)
    response = site.try_edit(uid, **move)
    assert isinstance(response, Conflict)
    assert "host1 cannot be reached" in str(response)
    assert site.holders(uid) == [("host1", "active")]


@pytest.mark.parametrize("move", MOVES)
def test_a_new_holder_starts_only_after_the_isolated_old_holder_has_reported_its_last_tick(
    move: dict[str, object],
) -> None:
    """A standalone job is moved before the leader notices that its holder is cut off. The old holder keeps running the
    job until the partition ends, and the new one takes over without a gap."""
    site = Site()
    uid = site.add()
    site.run(2)
    site.cut_off()
    site.edit(uid, **move)
    site.run(20)
    assert not site.ticks(uid, site.voter)
    site.heal(8)
    site.finish(uid)
    assert is_gapless(site.ticks(uid))
    assert site.ticks(uid, site.voter)
    assert not site.worker.agent.standalone.holds
    site.check_complete(uid)


@pytest.mark.parametrize("move", MOVES)
def test_a_job_that_is_moved_from_a_dead_holder_runs_again_only_after_that_holder_is_removed(
    move: dict[str, object],
) -> None:
    """The dead holder might still have run any tick before its removal, so those ticks share one `lost` record. The new
    holder starts only later ticks."""
    site = Site()
    uid = site.add()
    site.run_to(2.6)
    site.worker.crash()
    site.edit(uid, **move)
    site.run(20)
    site.do(commands.RemoveMember("host1"))
    site.run(6)
    (lost,) = site.records(uid, Status.LOST)
    assert lost.reason == "no report from host1; the machine was removed"
    assert lost.scheduled_wall_us // SECOND_US == site.ticks(uid, site.worker)[-1] + 1
    assert site.ticks(uid, site.voter)[0] == lost.until_wall_us // SECOND_US + 1
    assert is_gapless(site.ticks(uid, site.voter))


@pytest.mark.parametrize("move", MOVES)
def test_a_missed_notification_is_sent_if_a_job_is_moved_away_from_a_dead_holder(move: dict[str, object]) -> None:
    """A standalone job cannot move to another machine while its old holder is dead. No machine runs the job in that
    time, so the user must be notified."""
    site = Site()
    site.add_receiver()
    uid = site.add(schedule=every(5), start_deadline_us=10 * SECOND_US)
    site.run_to(1, of=5)
    site.worker.crash()
    site.edit(uid, **move)
    site.run(35)
    assert site.notices().count(("missed", "host1")) == 1


def test_moving_a_job_away_from_an_isolated_holder_and_back_loses_no_tick() -> None:
    site = Site()
    uid = site.add()
    site.run(2)
    site.cut_off()
    site.edit(uid, tags={"at": "0"})
    site.edit(uid, tags={"at": "1"})
    site.run(5)
    site.heal(8)
    assert site.holders(uid) == [("host1", "active")]
    site.finish(uid)
    assert is_gapless(site.ticks(uid, site.worker))
    assert site.ticks(uid)[-1] > site.now - 2
    site.check_complete(uid)


# 3. One-way partition


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_standalone_run_is_counted_once_even_if_the_acknowledgement_of_its_report_is_lost(is_paused: bool) -> None:
    """A holder reports its runs to the leader, but gets no acknowledgement. It sends the reports again, possibly merged
    with newer ones. The leader must still count each run once."""
    site = Site()
    uid = site.add(history=History(runs=100_000))
    site.fails = lambda _host: int(site.now) % 7 == 0
    site.run(2)
    site.world.hold = lambda _source, _target, message: isinstance(message, messages.ReportAck)
    if is_paused:
        site.edit(uid, paused_until=site.world.true_wall_us + 10 * SECOND_US)
    site.run(20 if is_paused else 120)
    assert site.worker.agent.standalone.backlog.count >= (10 if is_paused else 100)
    site.world.hold = None
    site.world.release()
    site.finish(uid)
    site.check_complete(uid)


@pytest.mark.parametrize("is_deaf", [False, True])
def test_a_one_way_partition_loses_no_tick_of_a_standalone_job(is_deaf: bool) -> None:
    site = Site(voters=3)
    uid = site.add()
    site.world.cuts |= {(one, site.worker) if is_deaf else (site.worker, one) for one in site.world.hosts[:3]}
    site.run(15)
    site.heal()
    site.finish(uid)
    assert is_gapless(site.ticks(uid))
    site.check_complete(uid)


# 4. Cut off during a run


@pytest.mark.parametrize("restarts", [False, True])
def test_a_late_result_replaces_the_lost_status_after_a_partition(restarts: bool) -> None:
    site = Site()
    site.add_receiver()
    site.lasts = 15
    uid = site.add(schedule=every(60))
    tick = site.run_to(1, of=60)
    assert [one.status for one in site.records(uid)] == [Status.RUNNING]
    site.cut_off(10)
    assert [one.status for one in site.records(uid)] == [Status.LOST]
    if restarts:
        site.worker.crash()
        site.worker.start()
    site.run(10)
    site.heal(20)
    assert site.ticks(uid) == [tick]
    assert site.records(uid)[0].reason.startswith(WAS_LOST)
    assert site.notices() == [("failure", "host1"), ("recovery", "host1")]
    site.check_complete(uid, 60)


@pytest.mark.parametrize("off", [1, 15])
def test_a_run_interrupted_by_a_power_cut_is_lost_and_not_repeated(off: int) -> None:
    site = Site()
    site.lasts = 15
    uid = site.add(schedule=every(60))
    tick = site.run_to(1, of=60)
    site.power_cycle(off)
    site.run(20)
    assert site.ticks(uid) == [tick]
    assert [one.status for one in site.records(uid)] == [Status.LOST]
    assert (site.job(uid).success_count, site.job(uid).error_count) == (0, 1)


def test_run_outlasts_a_change_of_leader_and_a_restart_of_its_agent() -> None:
    site = Site(voters=3)
    site.lasts = 12
    uid = site.add(schedule=every(30))
    site.run_to(1, of=30)
    site.power_cycle(3, led(site.world))
    site.worker.crash()
    site.worker.start()
    site.run(10)
    assert [(one.status, one.reason) for one in site.records(uid)] == [(Status.SUCCESS, "")]
    site.check_complete(uid, 30)


# 5. A manual run or a retry meets a local start under `forbid`


def test_a_holder_skips_a_tick_during_a_manual_run_if_overlaps_are_forbidden() -> None:
    site = Site()
    uid = site.add(schedule=every(10), concurrency="forbid")
    site.run_to(8, of=10)
    site.lasts, before = 5, len(site.starts)
    run_now(site.world, "job")
    site.run(8)
    assert len(site.starts) == before + 1
    assert site.skips(uid) == [(OVERLAP, 1)]


def test_a_holder_skips_a_manual_run_that_would_overlap_a_scheduled_run() -> None:
    """A standalone job has `concurrency: forbid`, and is running. The leader does not know that yet, and orders a
    manual run. So the holder itself must detect the overlap."""
    site = Site()
    site.lasts = 5
    uid = site.add(schedule=every(10), concurrency="forbid")
    site.world.hold = lambda _source, _target, message: isinstance(message, messages.LocalReports)
    tick = site.run_to(1, of=10)
    run_now(site.world, "job")
    site.run(1)
    site.world.hold = None
    site.run(6)
    assert site.ticks(uid) == [tick]
    found = [(one.trigger, one.status, one.reason) for one in site.records(uid)]
    assert found == [("schedule", Status.SUCCESS, ""), ("manual", Status.SKIPPED, OVERLAP)]


def test_a_retry_of_a_standalone_job_waits_for_the_current_run_if_overlaps_are_forbidden() -> None:
    """The job has `concurrency: forbid`. The retry of a failed run becomes due while the next scheduled run is in
    progress. It must start only after that run has ended."""
    site = Site()
    site.lasts, site.fails = 3, lambda _host: len(site.starts) == 0
    uid = site.add(schedule=every(10), concurrency="forbid", retries=1, retry_delay_us=8 * SECOND_US)
    tick = site.run_to(19, of=10)
    assert [(one.tick, one.attempt) for one in site.starts] == [(tick, 1), (tick + 10, 1), (tick, 2)]
    assert (site.job(uid).success_count, site.job(uid).error_count) == (2, 0)


def test_a_retry_does_not_wait_for_a_run_on_another_machine() -> None:
    site = Site(workers=2)

    def fails(host) -> bool:
        site.lasts = 0.01 if host is site.worker else 50
        return host is site.worker and not site.ticks(uid, host)

    site.fails = fails
    uid = site.add(schedule=every(60), concurrency="forbid", retries=1, retry_delay_us=2 * SECOND_US)
    site.run_to(5, of=60)
    assert [(one.attempt, one.code) for one in site.starts if one.machine == site.worker.name] == [(1, 1), (2, 0)]


def test_a_retry_after_a_shutdown_does_not_wait_for_a_run_on_another_machine() -> None:
    site = retry_after_shutdown()
    assert [start.attempt for start in site.starts if start.machine == site.worker.name] == [1, 2, 3]


# 6. A new node id and no mark


@pytest.mark.parametrize("clock_us", [0, -30 * SECOND_US])
def test_a_holder_whose_disk_was_wiped_does_not_repeat_earlier_ticks(clock_us: int) -> None:
    """A holder runs some ticks without being able to report them, and then its disk is wiped. After it rejoins, it
    repeats none of those ticks, even if its clock is behind."""
    site = Site()
    uid = site.add(catch_up="all")
    site.run_to(2.6)
    reported = site.ticks(uid)[-1]
    site.cut_off(15)
    site.worker.crash()
    site.worker.wipe()
    site.worker.turn_clock(clock_us)
    site.worker.start()
    before = site.ticks(uid)
    site.heal(25 - clock_us / SECOND_US)
    later = site.ticks(uid)[len(before) :]
    assert is_gapless(later)
    assert later[0] > before[-1]
    (lost,) = site.records(uid, Status.LOST)
    assert lost.scheduled_wall_us == (reported + 1) * SECOND_US
    assert lost.until_wall_us >= before[-1] * SECOND_US


@pytest.mark.parametrize("holder", [0, 3])
def test_no_tick_of_a_standalone_job_runs_twice_after_a_cluster_recovery(holder: int) -> None:
    """The cluster is recovered from a voter that does not know of the job's latest runs. The holder must not run those
    ticks again."""
    site = Site(voters=3)
    # The holder is the surviving voter itself, or a worker.
    uid = site.add(tags={"at": str(holder)}, catch_up="all")
    site.run(2)
    site.world.split([site.voter])
    site.run(8)
    for host in site.world.hosts[1:3]:
        host.crash()
    site.world.heal()
    recover(site.voter)
    site.run(30)
    site.finish(uid)
    assert site.ticks(uid)[-1] > site.now - 2
    site.check_counted(uid)


def test_a_job_lost_in_a_recovery_is_not_mistaken_for_a_new_job() -> None:
    """A cluster recovery loses some standalone jobs, but a worker still holds them. Jobs that are created afterwards
    can get the same IDs as the lost jobs. They must not inherit the runs of the lost jobs."""
    site = Site(voters=3)
    site.add("first", "@yearly")
    site.world.split([site.voter])
    site.run(3)
    for at in range(6):
        site.add(f"lost{at}")
    for host in site.world.hosts[1:3]:
        host.crash()
    site.cut_off(5)
    site.world.heal()
    site.cut_off()
    recover(site.voter)
    site.run(1)
    # A job's ID is its log index, so the IDs repeat.
    new = [site.add(f"new{at}", "@yearly") for at in range(12)]
    site.heal(30)
    assert [(site.records(uid), site.job(uid).success_count) for uid in new] == [([], 0)] * 12
    assert {one.job.name for one in site.worker.agent.standalone.jobs()} == {"first", *(f"new{at}" for at in range(12))}


# 7. The clock jumps


@pytest.mark.parametrize("is_cut_off", [False, True])
@pytest.mark.parametrize("jump_us", [365 * DAY_US, -365 * DAY_US])
def test_a_job_resumes_after_the_clock_jumps_a_year_and_back(jump_us: int, is_cut_off: bool) -> None:
    """The job runs normally once the clock is correct, and repeats no tick."""
    site = Site()
    uid = site.add()
    site.run(3)
    if is_cut_off:
        site.cut_off()
    site.worker.turn_clock(jump_us)
    site.run(12)
    site.worker.turn_clock(-jump_us)
    site.run(12)
    assert is_gapless(site.ticks(uid)[-10:])
    assert 0 <= site.now - site.ticks(uid)[-1] < 1.1
    site.heal()
    site.finish(uid)
    site.check_counted(uid)


def test_each_time_that_a_fast_clock_has_missed_runs_when_it_really_comes() -> None:
    """The clock jumps over three times, and the third catches up. It is then corrected."""
    site = Site()
    uid = site.add(schedule="0 0-59 0-23 * * *")
    first = site.run_to(5, of=60) + 60
    site.cut_off()
    site.worker.turn_clock(180 * SECOND_US)
    site.run(30)
    site.worker.turn_clock(-180 * SECOND_US)
    for _ in range(4):
        site.run_to(-0.1, of=60)
        site.worker.pause(110_000)  # a real timer is always a little late
        site.run(1)
    site.heal()
    assert sorted(tick - first for tick in site.ticks(uid) if tick >= first) == [0, 60, 120, 180]


def test_booting_with_a_clock_in_the_past_repeats_no_daily_run() -> None:
    """The machine has no clock battery, and boots an hour back: before the daily run that it has just finished."""
    site = Site()
    uid = site.add(schedule="0 1 8 * * *")
    tick = site.run_to(5, of=60)
    site.cut_off()
    site.worker.turn_clock(-HOUR_US)
    site.power_cycle(1)
    site.run(10)
    site.worker.turn_clock(HOUR_US - 30 * SECOND_US)
    site.run(30)
    site.worker.turn_clock(30 * SECOND_US)
    site.heal()
    assert site.ticks(uid) == [tick]
    assert site.worker.agent.standalone.jobs()[0].next_wall_us == tick * SECOND_US + DAY_US
    site.check_counted(uid)


@pytest.mark.parametrize("schedule", [every(10), "@every 10s", "0,10,20,30,40,50 0-59 0-23 * * *"])
@pytest.mark.parametrize("reboots_offline", [False, True])
def test_a_new_job_waits_for_a_clock_that_is_months_behind(schedule: str, reboots_offline: bool) -> None:
    """The job runs no tick from before its creation, and a `missed` notification is sent. It runs once the clock is
    correct."""
    site = Site()
    site.add_receiver()
    site.worker.turn_clock(-245 * DAY_US)
    site.power_cycle(1)
    site.run(5)
    created = site.now
    uid = site.add(schedule=schedule, start_deadline_us=10 * SECOND_US)
    if reboots_offline:
        site.cut_off()
        site.power_cycle(1)
    site.run(35)
    assert (site.ticks(uid), "missed" in dict(site.notices())) == ([], True)
    site.worker.turn_clock(245 * DAY_US)
    site.run(25)
    assert is_gapless(site.ticks(uid), 10)
    assert created < site.ticks(uid)[0] < site.now - 10 < site.ticks(uid)[-1] + 1


def test_a_standalone_job_keeps_running_after_its_holder_boots_with_a_clock_that_is_months_behind() -> None:
    """A holder without a clock battery reboots while it cannot reach the cluster. A job that has run there before must
    keep running, despite the wrong date."""
    site = Site()
    uid = site.add()
    site.cut_off(2)
    site.worker.turn_clock(-245 * DAY_US)
    site.power_cycle(1)
    site.starts.clear()
    site.run(20)
    assert len(site.ticks(uid)) >= 10


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_rebooted_holder_and_the_leader_still_know_whether_its_copy_of_a_job_is_current(is_changed: bool) -> None:
    """A holder reboots and asks the leader for its standalone jobs, but the response is lost. Both agents must consider
    the holder's copy outdated only if the job was edited."""
    site = Site(voters=2, workers=0)
    leader = led(site.world)
    (laptop,) = (host for host in site.world.hosts if host is not leader)
    uid = site.add(tags={"at": str(laptop.number)})
    site.run(1)

    def has_definitions(host: Host) -> bool | None:
        member = host.agent.state.member_of(laptop.agent.shared.settings.node_id)
        assert member is not None
        return host.agent.shared.has_definitions(member)

    site.world.split([laptop])
    site.power_cycle(1, laptop)
    site.run(20)
    assert has_definitions(laptop) is True
    laptop.agent.standalone.on_standing = lambda *_: None  # type: ignore[method-assign]
    site.heal()
    if is_changed:
        site.edit(uid, command="changed")
        site.run(1)
    assert [has_definitions(leader), has_definitions(laptop)] == [not is_changed] * 2


@pytest.mark.parametrize("jump_us", [365 * DAY_US, -365 * DAY_US, -20 * SECOND_US])
def test_an_edit_during_a_jump_of_the_leader_clock_loses_no_tick(jump_us: int) -> None:
    site = Site()
    uid = site.add()
    site.run(2)
    site.voter.turn_clock(jump_us)
    site.run(8)
    site.edit(uid, command="changed")
    site.voter.turn_clock(-jump_us)
    site.run(12)
    site.finish(uid)
    assert is_gapless(site.ticks(uid))
    assert site.ticks(uid)[-1] > site.now - 2
    site.check_complete(uid)


@pytest.mark.parametrize("is_new", [False, True])
def test_a_schedule_saved_while_the_leader_clock_is_ahead_still_runs(is_new: bool) -> None:
    """The ticks up to the leader's wrong time must not count as already run."""
    site = Site()
    if not is_new:
        site.add(schedule="@daily")
    site.voter.turn_clock(365 * DAY_US)
    site.run(8)
    uid = site.add(schedule="0 1 8 * * *")
    site.run(2)
    site.voter.turn_clock(-365 * DAY_US)
    tick = site.run_to(1, of=60)
    assert site.ticks(uid) == [tick]


def test_the_leader_notices_a_silent_holder_even_if_the_clock_of_the_holder_was_once_a_day_ahead() -> None:
    site = Site()
    site.add_receiver()
    uid = site.add(schedule=every(5), start_deadline_us=10 * SECOND_US)
    site.worker.turn_clock(DAY_US)
    site.run(10)
    site.worker.turn_clock(-DAY_US)
    site.run(10)
    site.cut_off(30)
    assert [one.is_silent for one in led(site.world).agent.state.holders.of(uid)] == [True]


# 8. A holder that may vote boots alone


@pytest.mark.slow
def test_a_member_without_the_log_does_not_form_a_new_cluster_when_it_boots_alone() -> None:
    """In a cluster of more than eight members, some do not store the log. One of them boots while all others are off.
    For 15 minutes it runs its standalone job, and it remains a member of its cluster."""
    site = Site(voters=10, workers=0)
    site.run(5)
    alone = next(host for host in site.world.hosts if not host.agent.is_replica)
    cluster, others = alone.agent.cluster, [host for host in site.world.hosts if host is not alone]
    uid = site.add(schedule=every(30), tags={"at": str(alone.number)})
    site.run(1)
    for host in others:
        host.crash()
    site.power_cycle(1, alone)
    site.run(15 * 60)
    assert not alone.agent.leading
    for host in others:
        host.start()
    site.run(10)
    assert alone.agent.cluster == cluster
    site.finish(uid)
    assert len(site.ticks(uid)) >= 30
    site.check_complete(uid, 30)


def test_a_removed_holder_stops_its_jobs_when_it_learns_of_its_removal() -> None:
    site = Site()
    uid = site.add()
    site.cut_off(5)
    site.do(commands.RemoveMember("host1"))
    site.run(5)
    assert site.holders(uid) == []
    site.heal(20)
    count = len(site.starts)
    site.cut_off()
    site.power_cycle(1)
    site.run(15)
    assert len(site.starts) == count
    assert site.worker.agent.standalone.jobs() == []


# 9. A laptop returns with old results


def test_old_results_of_a_returning_laptop_do_not_push_other_machines_out_of_the_history() -> None:
    site = Site(workers=2)
    uid = site.add()
    site.edit(uid, history=History(runs=40))
    site.cut_off(60)
    site.heal(3)
    site.finish(uid)
    theirs = [one for one in site.records(uid) if one.agent == "host2"]
    assert [one.reason.startswith(MERGED) for one in theirs].count(True) == 1
    assert len(theirs) <= 20 + 5
    assert len([one for one in site.records(uid) if one.agent == "host1"]) >= 15
    assert site.job(uid).success_count == len(site.starts)


def test_successes_of_a_returning_laptop_do_not_clear_a_failure_elsewhere() -> None:
    site = Site(workers=2)
    site.add_receiver()
    uid = site.add(schedule=every(5))
    site.fails = lambda host: host is site.workers[0]
    site.cut_off(30)
    site.heal(20)
    assert set(site.notices()) == {("failure", "host1")}
    assert site.job(uid).last_status == "failed"
    site.fails = lambda _host: False
    site.run(20)
    assert [one for one in site.notices() if one[0] != "failure"] == [("recovery", "host1")]
    assert site.job(uid).last_status == "success"


# 10. A cloned disk or a restored snapshot


@pytest.mark.parametrize("during_a_run", [False, True])
def test_a_holder_restored_from_a_disk_snapshot_repeats_no_reported_tick(during_a_run: bool) -> None:
    """A holder's disk is rolled back, so it forgets its latest runs. The leader tells it the last tick that it had
    reported, and it continues after that tick."""
    site = Site()
    site.lasts = 2
    uid = site.add(schedule=every(5), catch_up="all")
    # A run that is unfinished in the snapshot must keep its recorded result.
    site.run_to(1 if during_a_run else 3, of=5)
    snapshot = copy.deepcopy(site.worker.disk)
    site.run_to(18, of=5)
    site.worker.ended.clear()
    site.worker.roll_back(snapshot)
    site.run(20)
    site.finish(uid)
    assert is_gapless(site.ticks(uid), 5)
    assert site.ticks(uid)[-1] > site.now - 8
    site.check_complete(uid, 5)


def test_a_holder_that_wakes_from_suspend_does_not_catch_up_a_job_that_was_disabled_meanwhile() -> None:
    site = Site()
    uid = site.add(schedule=every(30))
    site.cut_off()
    site.worker.suspend(45 * SECOND_US)
    site.run(5)
    site.edit(uid, disabled=True)
    site.run(42)
    site.heal(10)
    assert site.starts == []


def test_a_record_of_missed_ticks_does_not_span_a_run_whose_start_is_not_reported() -> None:
    """A machine that is cut off sleeps, starts a long run, and sleeps twice more. Only the last two sleeps share a
    record."""
    site = Site()
    uid = site.add(schedule=every(30), catch_up="skip")
    site.cut_off()
    site.lasts = 200
    first = site.run_to(-5, of=30) // 30 * 30
    for asleep, awake in ((80, 20), (70, 10), (80, 10)):
        site.worker.suspend(asleep * SECOND_US)
        site.run(asleep + awake)
    site.heal(3)
    ranges = [(one.scheduled_wall_us, one.until_wall_us, one.count) for one in site.records(uid, Status.SKIPPED)]
    assert site.ticks(uid) == [first + 90]
    assert [(begin // SECOND_US - first, end // SECOND_US - first, count) for begin, end, count in ranges] == [
        (0, 60, 3),
        (120, 240, 5),
    ]


def test_a_clone_of_a_running_holder_starts_nothing() -> None:
    site = Site()
    uid = site.add()
    site.run_to(2.5)
    clone = site.world.add(site.worker.tags, can_vote=False)
    clone.copy_of(site.worker)
    site.run(2)
    clone.start()
    site.run(20)
    assert not clone.is_up
    site.finish(uid)
    assert is_gapless(site.ticks(uid))
    site.check_complete(uid)


def test_a_lost_run_is_counted_once_if_its_job_was_disabled_meanwhile() -> None:
    site = Site()
    site.lasts = 20
    uid = site.add(schedule=every(60))
    site.run_to(1, of=60)
    site.cut_off(15)
    assert len(site.records(uid, Status.LOST)) == 1
    site.edit(uid, disabled=True)
    site.heal(10)
    site.check_counted(uid)


def test_a_job_with_many_ticks_to_catch_up_does_not_delay_other_jobs() -> None:
    """A holder was off for two minutes, so one job has over a hundred ticks to catch up, one at a time. Another job
    must keep running on schedule, and the agent must not enter a busy loop."""
    site = Site()
    site.add("behind", concurrency="forbid", catch_up="all")
    other = site.add("other", every(2), concurrency="allow", catch_up="skip")
    site.worker.crash()
    site.run(120)
    site.lasts = 1.5
    site.worker.start()
    # Finding the ticks to catch up uses the whole work budget of one event.
    last_event = site.world.events + 2000
    site.world.run_until(lambda: site.world.events > last_event, 6)
    assert site.world.events <= last_event, "the agent does not rest"
    assert site.ticks(other)[-1] > site.now - 3


@pytest.mark.parametrize("tag", ["", "role=worker"])
@pytest.mark.parametrize("is_behind_at_first", [True, False])
def test_a_pause_stops_the_standalone_jobs_of_a_holder_whose_clock_is_behind(
    tag: str, is_behind_at_first: bool
) -> None:
    site = Site()
    uid = site.add()
    site.run(2)
    site.worker.turn_clock(-HOUR_US * is_behind_at_first)
    site.run(10)
    site.do(commands.SetPaused(paused=True, tag=tag))
    site.run(1)
    before = site.ticks(uid)
    site.worker.turn_clock(-HOUR_US * (not is_behind_at_first))
    site.run(15)
    assert site.ticks(uid) == before
