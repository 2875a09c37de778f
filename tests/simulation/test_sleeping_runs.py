"""A run on a machine with `sometimes_offline` waits while that machine sleeps."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import INDEFINITE_US, SECOND_US
from meshcron.domain.model import Status
from meshcron.domain.notices import SOMETIMES_OFFLINE, Receiver
from meshcron.domain.reasons import ENDED_ON_RETURN, SLEPT_TOO_LONG
from meshcron.formats.messages import AGENT_WAS_AWAY
from meshcron.service.health.status import Statuses
from tests.simulation.scenes import add_receiver, led, put, run_now, standing
from tests.simulation.standalone_scenes import WORKERS, Site, every

SERVER = {"at": "0"}
SLEEP_MAX = 60
"""How long a run waits for a sleeping machine, in seconds. The real value is 24 hours."""


@pytest.fixture(autouse=True)
def short_limits(monkeypatch):
    """An order is valid for 10 s, and an ordinary machine loses its runs after 5 s of silence."""
    monkeypatch.setattr("meshcron.core.leader.placement.intents.START_WINDOW_US", 10 * SECOND_US)
    monkeypatch.setattr("meshcron.core.leader.losses.SLEEP_MAX_US", SLEEP_MAX * SECOND_US)


def home(*, sleeps=True, voters=1, slots=8):
    site = Site(voters=voters)
    site.worker.crash()
    site.worker.facts = {SOMETIMES_OFFLINE: "true"} if sleeps else {}
    site.worker.slots = slots
    site.worker.start()
    site.add_receiver()
    add_receiver(site.world, "ping", Receiver(kind="ping", to="http://localhost/"))
    site.run(3)
    return site


@pytest.fixture
def site():
    """A server, and a laptop that may sleep."""
    return home()


def start(site, name="backup", lasts=5, **more):
    """Start a manual run, by default on the laptop, and let it run for a second. Returns the job's uid."""
    uid = put(site.world, name, "@manually", **{"tags": WORKERS, **more})
    site.lasts = lasts
    run_now(site.world, name)
    site.run(1)
    site.lasts = 0.01
    return uid


def sleep(site, seconds):
    site.worker.suspend()
    site.run(seconds)


def wake(site, seconds=8):
    site.worker.resume()
    site.run(seconds)


def results(site, uid):
    return [(one.status, one.reason) for one in site.records(uid)]


def events(site, job="backup", receiver="ops"):
    messages = {one.id: one for one in site.world.notified if one.receiver == receiver}.values()
    return [notice.event for message in messages for notice in message.notices if notice.job == job]


def state(site):
    return led(site.world).agent.state


def status_of(site, uid):
    members = standing(led(site.world)).member_views()
    return Statuses(state(site), members, site.world.true_wall_us).of(site.job(uid))


def started(site):
    return [state(site).job_name(one.uid) for one in site.starts]


# The wait


def test_a_run_on_a_sleeping_machine_keeps_its_lock_and_succeeds_without_an_alert(site):
    backup = start(site, lock="repo", timeout_us=6 * SECOND_US)
    prune = put(site.world, "prune", "@manually", tags=SERVER, lock="repo")
    sleep(site, 40)
    run_now(site.world, "prune")
    site.run(2)
    [held], [waiting], laptop = site.records(backup), site.records(prune), site.worker.name
    holder = f"backup on {laptop}, which is asleep (wake it, or release the lock: meshcron kill {held.public_id})"
    assert list(state(site).wait_reasons(prune).values()) == [f"lock repo is held by {holder}"]
    assert state(site).sleep_reason(waiting) == f"waiting for lock repo, held by {holder}"
    assert state(site).sleep_reason(held) == f"{laptop} is asleep"
    shown = [(one.is_warning, one.reason()) for one in (status_of(site, uid) for uid in (backup, prune))]
    assert shown == [
        (False, f"The first run has not finished. Waiting for {laptop} to wake up."),
        (True, "Waiting for lock repo, whose holder is asleep."),
    ]
    assert started(site) == ["backup"]
    wake(site, 3)
    assert started(site) == ["backup"]
    site.run(5)
    assert results(site, backup) == results(site, prune) == [(Status.SUCCESS, "")]
    assert (events(site), events(site, receiver="ping"), state(site).asleep) == ([], ["success"], {})


def test_a_suspended_always_on_machine_loses_its_run_and_kills_it_on_resume():
    site = home(sleeps=False)
    uid = start(site, lock="repo", timeout_us=6 * SECOND_US)
    sleep(site, 40)
    assert ([one.status for one in site.records(uid)], state(site).locks.holders) == ([Status.LOST], {})
    wake(site, 1)
    assert ([one.status for one in site.records(uid)], site.worker.processes) == ([Status.TIMEOUT], {})


def test_a_run_on_a_sleeping_machine_is_not_notified_as_late_or_as_running_long(site, monkeypatch):
    monkeypatch.setattr("meshcron.core.leader.notifier.LONG_LEAST_US", 15 * SECOND_US)
    add_receiver(site.world, "slow", Receiver(kind="webhook", to="http://localhost/", on=("late", "long")))
    put(site.world, "backup", every(4), tags=WORKERS)
    site.lasts = 3
    site.run(16)
    site.run_to(2.5, of=4)
    sleep(site, 40)
    assert sorted(one.status for one in state(site).open.values()) == [Status.ARMED, Status.RUNNING]
    wake(site, 15)
    assert events(site, receiver="slow") == []


@pytest.mark.parametrize("concurrency", ["allow", "forbid"])
def test_new_runs_of_a_job_do_not_pile_up_while_its_current_run_is_on_a_sleeping_machine(site, concurrency):
    site.lasts = 3
    uid = put(site.world, "backup", every(10), tags=WORKERS, lock="repo", concurrency=concurrency)
    first = site.run_to(1, of=10)
    sleep(site, 40)
    assert not status_of(site, uid).is_warning
    wake(site)
    assert (site.ticks(uid), events(site)) == ([first, first + 40], [])


def test_runs_of_a_child_job_do_not_pile_up_while_its_current_run_is_on_a_sleeping_machine(site):
    site.lasts = 3
    put(site.world, "dump", every(10), tags=SERVER)
    uid = put(site.world, "backup", "@manually", tags=WORKERS, lock="repo", parent_jobs=("dump",))
    site.run_to(4, of=10)
    sleep(site, 40)
    assert not status_of(site, uid).is_warning
    wake(site)
    assert (started(site).count("backup"), state(site).waiting, events(site)) == (2, {}, [])


def test_a_job_deleted_while_its_machine_sleeps_is_killed_on_resume_if_its_lock_was_released(site):
    start(site, lasts=100, lock="repo")
    sleep(site, 20)
    site.do(commands.DeleteJob("backup"))
    site.run(SLEEP_MAX)
    wake(site)
    assert (state(site).locks.holders, site.worker.processes) == ({}, {})


def test_killing_a_run_on_a_sleeping_machine_frees_its_lock_and_ends_its_process_on_resume(site):
    uid = start(site, lasts=100, lock="repo", timeout_us=1000 * SECOND_US)
    sleep(site, 20)
    site.do(commands.StopRun(site.records(uid)[0].run_id))
    site.run(2)
    assert ([one.status for one in site.records(uid)], state(site).locks.holders) == ([Status.LOST], {})
    wake(site, 3)
    assert ([one.status for one in site.records(uid)], site.worker.processes) == ([Status.KILLED], {})


def test_a_reboot_of_a_sleeping_machine_makes_its_run_lost(site):
    uid = start(site, lasts=100, lock="repo")
    sleep(site, 20)
    site.power_cycle(1)
    site.run(3)
    assert ([one.status for one in site.records(uid)], state(site).locks.holders) == ([Status.LOST], {})
    assert (events(site), state(site).asleep) == (["failure"], {})


def test_a_leader_change_does_not_extend_the_wait_for_a_run_on_a_sleeping_machine():
    site = home(voters=3)
    uid = start(site, lasts=100)
    sleep(site, SLEEP_MAX - 20)
    led(site.world).crash()
    site.run(17)
    assert results(site, uid) == [(Status.RUNNING, "")]
    site.run(5)
    assert (results(site, uid), events(site)) == ([(Status.LOST, SLEPT_TOO_LONG)], ["failure"])


def test_a_run_on_a_sleeping_machine_is_not_lost_before_its_timeout(site):
    uid = start(site, timeout_us=(SLEEP_MAX + 20) * SECOND_US)
    sleep(site, SLEEP_MAX + 20)
    assert results(site, uid) == [(Status.RUNNING, "")]
    site.run(20)
    assert results(site, uid) == [(Status.LOST, SLEPT_TOO_LONG)]


AGE = {"overdue_after_us": 2 * SLEEP_MAX * SECOND_US}


@pytest.mark.parametrize(
    ("options", "limit"),
    [
        (AGE, 2 * SLEEP_MAX),
        (AGE | {"concurrency": "forbid"}, 2 * SLEEP_MAX),
        ({"overdue_after_us": SLEEP_MAX // 2 * SECOND_US}, SLEEP_MAX),
        ({"overdue_after_us": INDEFINITE_US}, SLEEP_MAX),
        (AGE | {"lock": "repo"}, SLEEP_MAX),
        (AGE | {"on_lost": "rerun"}, SLEEP_MAX),
        (AGE | {"tags": {"role": "worker:1"}}, SLEEP_MAX),
        (AGE | {"tags": {"role": "worker:2"}}, SLEEP_MAX),
    ],
)
def test_a_sleeping_run_that_holds_up_nothing_waits_for_the_age_limit_of_its_job(site, options, limit):
    uid = start(site, **options)
    sleep(site, limit - 3)
    assert results(site, uid) == [(Status.RUNNING, "")]
    site.run(5)
    assert (Status.LOST, SLEPT_TOO_LONG) in results(site, uid)


def test_a_run_that_sleeps_for_a_weekend_within_its_age_limit_starts_its_child_and_causes_no_alert(site):
    uid = start(site, **AGE)
    child = put(site.world, "prune", "@manually", parent_jobs=("backup",), tags=SERVER)
    sleep(site, SLEEP_MAX * 1.5)
    wake(site)
    assert (results(site, uid), results(site, child), events(site)) == ([(Status.SUCCESS, "")],) * 2 + ([],)


@pytest.mark.parametrize("is_lock_taken", [False, True])
@pytest.mark.parametrize("new_leader", [False, True])
def test_a_lost_run_is_killed_when_its_machine_wakes_if_another_run_has_had_its_lock(is_lock_taken, new_leader):
    site = home(voters=3 if new_leader else 1)
    uid = start(site, lock="repo")
    sleep(site, SLEEP_MAX + 5)
    if is_lock_taken:
        put(site.world, "prune", "@manually", lock="repo", tags=SERVER)
        site.do(commands.RunJob("prune"))
    if new_leader:
        led(site.world).crash()
        site.run(5)
    wake(site)
    expected = (Status.LOST, f"{SLEPT_TOO_LONG}; {ENDED_ON_RETURN}") if is_lock_taken else (Status.SUCCESS, "")
    assert (results(site, uid), site.worker.processes) == ([expected], {})


# The timeout


@pytest.mark.parametrize("restarts", [False, True])
def test_the_timeout_of_a_run_counts_only_the_time_awake(site, restarts):
    uid = start(site, lasts=100, timeout_us=10 * SECOND_US)
    for _ in range(2):
        sleep(site, 20)
        wake(site, 3)
    if restarts:
        site.worker.crash()
        site.worker.start()
    site.run(2)
    assert results(site, uid) == [(Status.RUNNING, "")]
    site.run(2)
    assert results(site, uid) == [(Status.TIMEOUT, "it exceeded its timeout of 10 s")]


@pytest.mark.parametrize("sleeps", [False, True])
def test_time_spent_asleep_never_counts_toward_the_timeout_of_a_standalone_run(sleeps):
    site = home(sleeps=sleeps)
    site.lasts = 5
    uid = site.add("backup", every(60), timeout_us=6 * SECOND_US, concurrency="forbid")
    site.run_to(1, of=60)
    sleep(site, 40)
    wake(site)
    assert [one.status for one in site.records(uid)] == [Status.SUCCESS]
    assert bool(events(site)) is not sleeps


# The other machines


def on_both(site, schedule="@manually", **more):
    """Add a job that takes 5 s on the laptop, and ends at once on the server."""
    note = site.world.conditions.started
    site.world.conditions.started = lambda host, id_: (
        note(host, id_)[0],
        5 * SECOND_US if host is site.worker else 10_000,
    )
    return put(site.world, "backup", schedule, **more)


@pytest.mark.parametrize("concurrency", ["forbid", "queue", "replace"])
def test_other_machines_keep_their_schedule_while_one_sleeps(site, concurrency):
    uid = on_both(site, every(10), concurrency=concurrency)
    first = site.run_to(1, of=10)
    sleep(site, 30)
    assert site.ticks(uid, site.voter) == [first, first + 10, first + 20, first + 30]
    wake(site, 3)
    assert site.ticks(uid, site.worker) == [first]
    site.run(3)
    assert site.ticks(uid, site.worker) == [first, first + 30]
    assert events(site) == []


def test_a_job_that_forbids_overlap_does_not_start_elsewhere_while_its_run_is_on_a_sleeping_machine(site):
    uid = start(site, tags={"role": "worker:1"}, concurrency="forbid")
    sleep(site, 20)
    site.edit(uid, tags={"role": "web:1"}, schedule=every(1))
    site.run(5)
    assert site.ticks(uid, site.voter) == []
    wake(site)
    assert site.ticks(uid, site.voter)


@pytest.mark.parametrize("fails", [False, True])
def test_child_jobs_and_healthchecks_pings_do_not_wait_for_a_sleeping_machine(site, fails):
    site.fails = lambda host: fails and host is site.worker
    on_both(site)
    put(site.world, "report", "@manually", tags=SERVER, parent_jobs=("backup",))
    run_now(site.world, "backup")
    site.run(1)
    sleep(site, 10)
    assert (started(site).count("report"), events(site, receiver="ping")) == (1, ["success"])
    wake(site)
    assert started(site).count("report") == (1 if fails else 2)
    assert events(site, receiver="ping") == (["success", "failure"] if fails else ["success"])


@pytest.mark.parametrize("falls_asleep", ["before the tick", "during the run"])
def test_a_child_job_does_not_start_if_its_parent_failed_on_one_machine_and_succeeded_late_on_another(
    site, falls_asleep
):
    site.fails = lambda host: host is site.voter
    site.run_to(1, of=60)
    on_both(site, every(60))
    put(site.world, "prune", "@manually", tags=SERVER, parent_jobs=("backup",))
    site.run(50 if falls_asleep == "before the tick" else 60)
    sleep(site, 20)
    wake(site)
    assert started(site) == ["backup", "backup"]


def test_no_child_job_or_healthchecks_ping_is_triggered_while_the_machine_of_a_run_sleeps(site):
    put(site.world, "backup", "@manually", tags=WORKERS)
    put(site.world, "report", "@manually", tags=SERVER, parent_jobs=("backup",), when="always")
    start(site)
    sleep(site, 20)
    assert (started(site), events(site, receiver="ping")) == (["backup"], [])
    wake(site)
    assert (started(site), events(site, receiver="ping")) == (["backup", "report"], ["success"])


def test_a_self_deleting_job_is_kept_until_its_run_on_a_sleeping_machine_has_finished(site):
    uid = on_both(site, ephemeral=True)
    site.world.deletable.add("backup")
    run_now(site.world, "backup")
    site.run(1)
    sleep(site, 10)
    assert uid in state(site).jobs
    wake(site)
    assert uid not in state(site).jobs


def test_a_machine_that_a_run_needs_is_not_in_use_while_that_run_is_suspended(site):
    start(site, needs=(site.voter.name,))
    assert state(site).used_by(site.voter.name) == f"backup on {site.worker.name}"
    sleep(site, 10)
    assert state(site).used_by(site.voter.name) == ""
    wake(site, 2)
    assert state(site).used_by(site.voter.name) == f"backup on {site.worker.name}"


# Orders that a machine has slept through


@pytest.mark.parametrize("before", [2, 0.1])
def test_a_run_that_was_missed_during_a_sleep_waits_for_its_lock_before_it_catches_up(before):
    """A machine sleeps through a tick, and another job takes the shared lock meanwhile. After the machine wakes, the
    missed run starts only when the lock is free."""
    # The machine has no `sometimes_offline`, so its run is lost.
    site = home(sleeps=False)
    uid = put(site.world, "backup", every(60), tags=WORKERS, lock="repo")
    tick = site.run_to(60 - before, of=60) + 60
    site.starts.clear()
    sleep(site, 20)
    start(site, "prune", lasts=10, tags=SERVER, lock="repo")
    wake(site, 5)
    assert started(site) == ["prune"]
    site.run(8)
    assert (started(site), site.ticks(uid)[1:], site.starts[-1].tick) == (["prune", "backup"], [], tick)


@pytest.mark.parametrize("before", [2, 0.1])
def test_a_tick_missed_during_a_sleep_starts_once_and_uses_no_retry(site, before):
    uid = put(site.world, "backup", every(60), tags=WORKERS, lock="repo")
    tick = site.run_to(60 - before, of=60) + 60
    sleep(site, 30)
    wake(site)
    found = [one for one in site.records(uid) if one.scheduled_wall_us == tick * SECOND_US]
    assert [(one.status, one.attempt, one.trigger) for one in found] == [(Status.SUCCESS, 1, "catch_up")]
    assert (site.ticks(uid).count(tick), events(site)) == (1, [])


def test_a_start_is_cancelled_if_the_machine_sleeps_before_the_spawn():
    """A machine suspends just before it would start a job's process. Meanwhile another job takes the lock that the two
    jobs share, so the process must not start after the resume."""
    site = home(sleeps=False)
    uid = put(site.world, "backup", "@manually", tags=WORKERS, lock="repo")
    site.worker.commit_us = (200_000,)
    run_now(site.world, "backup")
    assert site.world.run_until(lambda: site.worker.agent.runner.busy, 1)
    sleep(site, 20)
    start(site, "prune", lasts=10, tags=SERVER, lock="repo")
    wake(site, 15)
    assert (started(site), [one.status for one in site.records(uid)]) == (["prune"], [Status.SKIPPED])


def test_a_tick_missed_during_a_sleep_causes_no_warning_on_resume(site):
    uid = put(site.world, "backup", every(60), tags=WORKERS)
    site.run_to(58, of=60)
    sleep(site, 30)
    site.worker.resume()
    assert not site.world.run_until(lambda: status_of(site, uid).is_warning, 3)
    assert results(site, uid)[-1] == (Status.SUCCESS, "")


def test_a_tick_missed_while_a_machine_sleeps_is_skipped_if_the_job_disables_catch_up(site):
    uid = put(site.world, "backup", every(60), tags=WORKERS, catch_up="skip")
    site.run_to(58, of=60)
    sleep(site, 30)
    wake(site)
    assert (results(site, uid)[-1], events(site)) == ((Status.SKIPPED, AGENT_WAS_AWAY), ["missed"])


@pytest.mark.parametrize(("deadline", "expected"), [(100, Status.SUCCESS), (20, Status.SKIPPED)])
def test_a_manual_run_missed_during_a_sleep_starts_only_within_its_deadline(site, deadline, expected):
    uid = put(site.world, "backup", "@manually", tags=WORKERS, start_deadline_us=deadline * SECOND_US)
    site.worker.suspend()
    run_now(site.world, "backup")
    site.run(30)
    wake(site)
    assert [(one.status, one.attempt) for one in site.records(uid)] == [(expected, 1)]


def test_a_retry_missed_during_a_sleep_starts_on_resume(site):
    site.fails = lambda _host: not site.starts
    uid = start(site, lasts=0.01, retries=1, retry_delay_us=1_200_000)
    sleep(site, 30)
    wake(site)
    assert sorted((one.attempt, one.status) for one in site.records(uid)) == [(1, Status.FAILED), (2, Status.SUCCESS)]


def test_a_run_does_not_expire_while_it_waits_for_a_free_slot_on_its_machine():
    site = home(sleeps=False, slots=1)
    start(site, "long", lasts=30)
    uid = start(site)
    site.run(35)
    assert results(site, uid) == [(Status.SUCCESS, "")]


@pytest.mark.parametrize("fault", ["sleep", "partition"])
def test_a_run_that_was_recorded_as_lost_does_not_start_when_a_slot_becomes_free(fault):
    site = home(sleeps=False, slots=1)
    start(site, "long", lasts=30 if fault == "partition" else 15)
    uid = start(site, lock="repo")
    site.run(12)
    sleep(site, 25) if fault == "sleep" else site.cut_off(25)
    assert state(site).locks.holders == {}
    site.worker.resume(offline_us=5 * SECOND_US) if fault == "sleep" else site.heal()
    site.run(10)
    assert (started(site), [one.status for one in site.records(uid)]) == (["long"], [Status.SKIPPED])


# The return


@pytest.mark.parametrize("offline_ms", [3300, 3550, 3800])
def test_a_run_that_waits_for_a_lock_starts_after_the_machine_that_holds_the_lock_wakes(site, offline_ms):
    """A run holds a lock while its machine sleeps, and a second run waits for that lock. The machine wakes, and reports
    that the first run has ended. The second run then starts."""
    start(site, lasts=2, lock="repo")
    sleep(site, 20)
    uid = start(site, "prune", lock="repo")
    # The first run ends before the network is back. Its result arrives just after the machine's first heartbeat, or
    # before it.
    site.worker.resume(offline_us=offline_ms * 1000)
    site.run(8)
    assert results(site, uid) == [(Status.SUCCESS, "")]


def test_a_manual_run_requeued_after_a_sleep_never_appears_finished(site):
    """If the run appeared finished for a moment, `run --wait` and `exec` would exit with an error just before the
    command starts."""
    uid = put(site.world, "backup", "@manually", tags=WORKERS)
    site.worker.suspend()
    run_id = run_now(site.world, "backup")
    site.run(30)
    site.worker.resume()
    for _ in range(500):
        assert site.starts or run_id in state(site).run_open or run_id in state(site).awaited
        site.run(0.01)
    assert results(site, uid) == [(Status.SUCCESS, "")]


def test_a_tick_of_a_job_disabled_during_a_sleep_is_not_notified_as_missed(site):
    uid = put(site.world, "backup", every(20), tags=WORKERS)
    site.run_to(18, of=20)
    sleep(site, 20)
    site.edit(uid, disabled=True)
    wake(site)
    assert (results(site, uid)[-1], events(site)) == ((Status.SKIPPED, "stopped"), [])


def test_a_job_that_runs_on_one_machine_at_a_time_continues_while_a_machine_sleeps(site):
    uid = on_both(site, every(10), max_parallel=1)
    first = site.run_to(1, of=10)
    sleep(site, 20)
    assert site.ticks(uid, site.voter) == [first, first + 10, first + 20]
