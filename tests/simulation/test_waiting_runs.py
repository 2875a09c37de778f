"""Runs that wait for several things at once: conditions, rollouts, parent jobs, locks and pauses together."""

from __future__ import annotations

from itertools import pairwise

import pytest
from msgspec.structs import replace

from meshcron.domain import commands
from meshcron.domain.constants import HOUR_US, INDEFINITE_US, MINUTE_US, SECOND_US
from meshcron.domain.reasons import MISSED, OVERLAP_WAITING
from meshcron.service.timeline import run_of
from tests.simulation.condition_scenes import alerts, by_machine, cluster, fail_over, finish, records, start
from tests.simulation.scenes import ask, changed, led, put, run_now, runs_of

pytestmark = pytest.mark.slow

SUCCESS = "success", ""
PAUSED = "armed", "waiting for the end of a pause"


@pytest.fixture(autouse=True)
def _short_times():
    with changed("meshcron.core.catalog.waiting.checks.CHECK_INTERVAL_US", 3 * SECOND_US):
        yield


def edit(world, uid, **fields):
    ask(world, commands.PutJob(replace(led(world).agent.state.jobs[uid].job, **fields)))


def on(host):
    return {"tags": {"role": host.name}}


# Conditions hold when the command starts


def test_a_rolling_reboot_takes_down_one_machine_at_a_time_even_if_its_runs_fail_on_output():
    (world,) = cluster()
    world.conditions.output_problem, world.conditions.reboot_delay_us = lambda: "a line matches", lambda: 2 * SECOND_US
    world.conditions.rng.choice = lambda values: values[0]  # the command exits at once
    uid = start(world, max_parallel=1, reboots=True, keep_going=True, fail_on_output="^E:")
    assert not world.run_until(lambda: sum(host.is_up for host in world.hosts) < 2, 80)
    assert records(world, uid) == [("failed", "exit code 0, but a line matches")] * 3


@pytest.mark.parametrize("meanwhile", ["a voter goes off", "the needed machine goes off", "the machine is paused"])
def test_a_run_keeps_waiting_if_another_condition_fails_during_its_only_if_check(meanwhile):
    world, nas = cluster(workers=("nas",))
    target, other = (host for host in world.hosts[:3] if host is not led(world))
    ask(world, commands.AssignTags(target.name, {"patch": "yes"}))
    world.tags[target.node_id] = {"patch": "yes"}
    world.conditions.passes, world.conditions.check_us = lambda _host: True, lambda: 15 * SECOND_US
    uid = put(world, "job", "@every 60s", tags={"patch": "yes"}, only_if="check", needs=("nas",), reboots=True)
    assert world.run_until(lambda: world.conditions.checks, 75)
    if meanwhile == "the machine is paused":
        ask(world, commands.SetPaused(paused=True, tag="patch=yes"))
    else:
        (other if meanwhile == "a voter goes off" else nas).crash()
    world.run_for(40)
    why = {"a voter goes off": "a majority of the other voters", "the needed machine goes off": "nas"}
    assert not world.conditions.commands, f"30: the command starts although {meanwhile}"
    assert records(world, uid) == [("armed", f"waiting for {why.get(meanwhile, 'the end of a pause')}")]


def test_a_rolling_reboot_on_etcd_runs_its_only_if_check_once_on_each_machine():
    """On etcd, the leader learns that an `only_if` check has passed before the other voters do. This delay must not
    make a machine repeat the check."""
    (world,) = cluster(on_etcd=True)
    world.conditions.passes = lambda _host: True
    uid = start(world, max_parallel=1, reboots=True, only_if="check")
    world.run_for(100)
    assert (records(world, uid), len(world.conditions.checks)) == ([SUCCESS] * 3, 3)


def test_a_rolling_reboot_skips_machines_whose_only_if_check_fails_and_sends_no_alert():
    world, a, _ = cluster(workers=("a", "b"))
    world.conditions.passes = lambda host: host in (a, world.hosts[0])
    uid = put(world, "job", "@manually", max_parallel=1, reboots=True, only_if="check", otherwise="skip")
    child = put(world, "child", "@manually", parent_jobs=("job",), on_parent=True)
    run_now(world, "job")
    world.run_for(100)
    ran = {"a": SUCCESS, "host0": SUCCESS}
    rest = dict.fromkeys(("b", "host1", "host2"), ("skipped", "not needed: only_if (exit code 1)"))
    assert (by_machine(world, uid), by_machine(world, child), alerts(world)) == (ran | rest, ran, [])
    assert run_of(runs_of(world, uid), 0).status == "success"


# How many runs wait


@pytest.mark.parametrize(("catch_up", "kept"), [("skip", 0), ("latest", 1), ("all", 5)])
def test_the_catch_up_policy_limits_how_many_runs_of_a_paused_child_job_wait(catch_up, kept):
    (world,) = cluster(voters=1)
    world.lasts_us, world.conditions.passes = 1000, lambda _host: True
    put(world, "parent", "@manually")
    job = {"catch_up": catch_up, "start_deadline_us": 10 * SECOND_US, "only_if": "check"}
    child = put(world, "child", "@manually", parent_jobs=("parent",), paused_until=INDEFINITE_US, **job)
    for _ in range(5):
        run_now(world, "parent")
        world.run_for(1)
    world.run_for(70)
    assert (len(records(world, child)), records(world, child).count(PAUSED)) == (5, kept)
    edit(world, child, paused_until=0)
    finish(world, child)
    assert (records(world, child).count(SUCCESS), alerts(world)) == (kept, [])


def test_a_run_that_waits_for_its_only_if_check_does_not_hold_its_lock():
    """The `only_if` check of a job with `max_parallel` keeps failing on one machine. Only one run waits there, and
    another job can take the lock meanwhile."""
    world, a = cluster(voters=1, workers=("a",))
    world.lasts_us, world.conditions.passes = 1000, lambda host: host is not a
    uid = put(world, "job", "@every 3s", max_parallel=1, only_if="check", lock="db")
    world.run_for(29)
    assert [one.agent for one in runs_of(world, uid) if not one.status.final] == ["a"]
    other = start(world, "other", lock="db", **on(a))
    world.run_for(0.5)
    assert records(world, other) == [SUCCESS]


@pytest.mark.parametrize("concurrency", ["forbid", "queue", "replace"])
def test_only_one_manual_run_waits_for_a_machine_if_runs_must_not_overlap(concurrency):
    world, nas = cluster(voters=1, workers=("nas",))
    nas.crash()
    world.run_for(3)
    uid = put(world, "job", "@manually", tags={"role": "server"}, needs=("nas",), concurrency=concurrency)
    for _ in range(4):
        world.ask(commands.RunJob("job"))
        world.run_for(1)
    nas.start()
    world.run_for(20)
    assert (records(world, uid).count(SUCCESS), len(world.conditions.commands)) == (1, 1)


@pytest.mark.parametrize("condition", [{"needs": ("nas",)}, {"only_if": "check"}])
def test_concurrency_replace_kills_the_old_run_only_when_the_new_run_can_start(condition):
    world, nas = cluster(voters=1, workers=("nas",))
    world.lasts_us, world.conditions.passes = HOUR_US, lambda _host: nas.is_up
    uid = start(world, tags={"role": "server"}, concurrency="replace", **condition)
    nas.crash()
    world.run_for(3)
    run_now(world, "job")
    world.run_for(10)
    assert [status for status, _ in records(world, uid)] == ["running", "armed"]
    nas.start()
    world.run_for(20)
    assert [status for status, _ in records(world, uid)] == ["killed", "running"]


@pytest.mark.parametrize("job", [{}, {"catch_up": "skip"}, {"needs": ("host0",)}])
def test_a_queued_tick_that_expires_is_reported_as_waiting_for_the_previous_run(job):
    (world,) = cluster(voters=1)
    world.lasts_us = 14 * SECOND_US
    uid = put(world, "job", "*/4 * * * * *", concurrency="queue", start_deadline_us=5 * SECOND_US, **job)
    world.run_for(90)
    why = "gave up waiting for the previous run: start_deadline is 5 s"
    assert set(alerts(world)) == {("missed", why)}
    assert {reason for status, reason in records(world, uid) if status == "skipped"} == {why, OVERLAP_WAITING}


def test_a_queued_run_whose_order_arrives_after_its_start_deadline_is_recorded_as_missed():
    world, pi = cluster(voters=1, workers=("pi",))
    world.lasts_us = 24_500_000
    uid = put(world, "job", "0,20 1 8 * * *", concurrency="queue", start_deadline_us=5 * SECOND_US, **on(pi))
    assert world.run_until(lambda: len(records(world, uid)) == 2, 120)
    world.cuts.add((led(world), pi))
    world.run_for(5.2)
    world.heal()
    world.run_for(5)
    assert records(world, uid) == [SUCCESS, ("skipped", f"{MISSED}; start_deadline is 5 s")]


# Machines are paused while a tick is queued


def pause_machine(world, name, *, paused=True):
    ask(world, commands.SetPaused(paused=paused, tag=f"role={name}"))


def queued_tick(behind, *, paused_at_tick=(), count="", **job):
    """A tick of `job` for two machines waits behind a manual run, which ends within 30 s."""
    world, *workers = cluster(voters=1, workers=("pi", "nas"))
    for host in workers:
        ask(world, commands.AssignTags(host.name, {"backup": "yes"}))
        world.tags[host.node_id] = {"backup": "yes"}
    for name in paused_at_tick:
        pause_machine(world, name)
    due = world.true_wall_us // SECOND_US + 10
    job |= {"lock": "db"} if behind == "lock" else {"concurrency": "queue"}
    uid = put(world, "job", f"{due % 60} {due // 60 % 60} * * * *", tags={"backup": f"yes{count}"}, **job)
    world.lasts_us = 40 * SECOND_US
    if behind == "lock":
        start(world, "other", lock="db", tags={"role": "server"})
    else:
        run_now(world, "job")
    world.run_for(15)
    world.lasts_us = SECOND_US
    for name in paused_at_tick:
        pause_machine(world, name, paused=False)
    return world, uid


def tick_after(world, uid, seconds):
    """Return the status of the scheduled run by machine. It has no machine while it is queued."""
    world.run_for(seconds)
    return {one.agent: one.status.value for one in runs_of(world, uid) if one.trigger != "manual"}


@pytest.mark.parametrize("behind", ["queue", "lock"])
def test_a_queued_tick_waits_while_all_of_its_machines_are_paused(behind):
    world, uid = queued_tick(behind)
    ask(world, commands.SetPaused(paused=True, tag="backup=yes"))
    assert (tick_after(world, uid, 40), records(world, uid)[-1]) == ({"": "armed"}, PAUSED)
    ask(world, commands.SetPaused(paused=False, tag="backup=yes"))
    assert (tick_after(world, uid, 5), alerts(world)) == ({"pi": "success", "nas": "success"}, [])


@pytest.mark.parametrize("behind", ["queue", "lock"])
@pytest.mark.parametrize(("count", "others"), [("", {"pi": "skipped"}), (":1", {})], ids=["each", "one"])
def test_a_queued_tick_runs_only_on_the_machines_that_are_not_paused(behind, count, others):
    world, uid = queued_tick(behind, count=count)
    pause_machine(world, "pi")
    assert (tick_after(world, uid, 40), alerts(world)) == ({"nas": "success"} | others, [])


def test_a_queued_tick_is_not_lost_if_its_machines_are_paused_one_after_the_other():
    world, uid = queued_tick("lock", paused_at_tick=["pi"])
    pause_machine(world, "nas")
    assert tick_after(world, uid, 40) == {"": "armed"}
    pause_machine(world, "nas", paused=False)
    assert tick_after(world, uid, 5) == {"pi": "skipped", "nas": "success"}


@pytest.mark.parametrize("behind", ["queue", "lock"])
@pytest.mark.parametrize("tag", ["", "backup=yes"], ids=["cluster", "machines"])
def test_a_queued_tick_is_missed_if_a_pause_outlasts_its_start_deadline(behind, tag):
    world, uid = queued_tick(behind, start_deadline_us=60 * SECOND_US)
    ask(world, commands.SetPaused(paused=True, tag=tag))
    assert tick_after(world, uid, 40) == {"": "armed"}
    world.run_for(30)
    ask(world, commands.SetPaused(paused=False, tag=tag))
    assert tick_after(world, uid, 5) == {"": "skipped"}
    assert [event for event, _ in alerts(world)] == ["missed"]


def test_a_queued_tick_with_a_condition_waits_for_each_paused_machine():
    world, uid = queued_tick("lock", needs=("host0",))
    pause_machine(world, "pi")
    assert tick_after(world, uid, 40) == {"pi": "armed", "nas": "success"}


def test_a_queued_tick_that_a_pause_holds_back_leaves_the_lock_to_other_jobs():
    world, uid = queued_tick("lock")
    ask(world, commands.SetPaused(paused=True, tag="backup=yes"))
    third = start(world, "third", lock="db", tags={"role": "server"})
    assert (tick_after(world, uid, 40), records(world, third)) == ({"": "armed"}, [SUCCESS])


# Machines are paused while the parent of an `on_parent` child runs


def running_parent(**child):
    """A parent runs on pi and nas, but not on pc, and ends within 10 s. Returns the uid of its `on_parent` child."""
    world, pi, nas, _ = cluster(voters=1, workers=("pi", "nas", "pc"))
    for host in (pi, nas):
        set_backup_tag(world, host.name, "yes")
    world.lasts_us = 5 * SECOND_US
    start(world, tags={"backup": "yes"})
    uid = put(world, "child", "@manually", parent_jobs=("job",), on_parent=True, **child)
    world.run_for(1)
    world.lasts_us = SECOND_US
    return world, uid


@pytest.mark.parametrize("child", [{}, {"max_parallel": 1}, {"needs": ("pc",)}], ids=["plain", "rollout", "condition"])
def test_an_on_parent_child_skips_a_paused_machine(child):
    world, uid = running_parent(**child)
    grandchild = put(world, "grandchild", "@manually", parent_jobs=("child",), on_parent=True)
    pause_machine(world, "pi")
    assert tick_after(world, uid, 15) == {"pi": "skipped", "nas": "success"}
    assert (by_machine(world, uid)["pi"][1], by_machine(world, grandchild)) == ("role=pi is paused", {"nas": SUCCESS})
    pause_machine(world, "pi", paused=False)
    assert (tick_after(world, uid, 5), alerts(world)) == ({"pi": "skipped", "nas": "success"}, [])


def test_an_on_parent_child_waits_while_all_machines_of_its_parent_are_paused():
    world, uid = running_parent()
    ask(world, commands.SetPaused(paused=True, tag="backup=yes"))
    assert (tick_after(world, uid, 15), records(world, uid)) == ({"": "armed"}, [PAUSED])
    ask(world, commands.SetPaused(paused=False, tag="backup=yes"))
    assert (tick_after(world, uid, 5), alerts(world)) == ({"pi": "success", "nas": "success"}, [])


def test_an_on_parent_child_keeps_waiting_if_one_of_its_paused_machines_is_removed():
    world, uid = running_parent()
    ask(world, commands.SetPaused(paused=True, tag="backup=yes"))
    world.run_for(10)
    ask(world, commands.RemoveMember("pi"))
    assert world.run_until(lambda: len(led(world).agent.state.members) == 3, 30)
    assert tick_after(world, uid, 5) == {"": "armed"}
    ask(world, commands.SetPaused(paused=False, tag="backup=yes"))
    assert tick_after(world, uid, 5) == {"nas": "success"}


def test_the_pause_of_another_machine_does_not_affect_an_on_parent_child():
    world, uid = running_parent()
    pause_machine(world, "pc")
    assert tick_after(world, uid, 15) == {"pi": "success", "nas": "success"}


def test_a_manual_run_on_named_machines_ignores_the_pause_of_one():
    world, *_ = cluster(voters=1, workers=("pi", "nas"))
    uid = put(world, "job", "@manually")
    pause_machine(world, "pi")
    ask(world, commands.RunJob("job", on=("pi", "nas")))
    finish(world, uid)
    assert by_machine(world, uid) == {"pi": SUCCESS, "nas": SUCCESS}


# A retry moves while machines are paused


def failed_on_one_of_three(**job):
    """`job` has failed on one of three machines, and its retry is due in 20 s. Returns that machine's name first."""
    world, *workers = cluster(voters=1, workers=("pi", "nas", "pc"))
    for host in workers:
        set_backup_tag(world, host.name, "yes")
    world.conditions.started = lambda _host, id_: (int(world.latest_records[id_].attempt == 1), world.lasts_us)
    uid = start(world, tags={"backup": "yes:1"}, retries=1, retry_delay_us=20 * SECOND_US, **job)
    world.run_for(4)
    [failed] = (one.agent for one in runs_of(world, uid) if one.status.value == "failed")
    return world, uid, [failed, *(host.name for host in workers if host.name != failed)]


def set_backup_tag(world, name, value):
    ask(world, commands.AssignTags(name, {"backup": value}))
    world.tags[next(host.node_id for host in world.hosts if host.name == name)] = {"backup": value}


def successes_after(world, uid, seconds):
    world.run_for(seconds)
    return [one.agent for one in runs_of(world, uid) if one.status.value == "success"]


@pytest.mark.parametrize("conditions", [{}, {"needs": ("host0",)}], ids=["plain", "with a condition"])
@pytest.mark.parametrize(("paused", "chosen"), [((), 1), ((1,), 2), ((1, 2), 0)])
def test_a_retry_on_another_machine_avoids_paused_machines(conditions, paused, chosen):
    world, uid, names = failed_on_one_of_three(retry_on="other", **conditions)
    for index in paused:
        pause_machine(world, names[index])
    assert (successes_after(world, uid, 25), alerts(world)) == ([names[chosen]], [])


@pytest.mark.parametrize("conditions", [{}, {"needs": ("host0",)}], ids=["plain", "with a condition"])
def test_a_retry_whose_machine_has_lost_its_tag_waits_while_the_others_are_paused(conditions):
    world, uid, (failed, *others) = failed_on_one_of_three(**conditions)
    set_backup_tag(world, failed, "no")
    for name in others:
        pause_machine(world, name)
    assert successes_after(world, uid, 25) == []
    pause_machine(world, others[1], paused=False)
    assert (successes_after(world, uid, 5), alerts(world)) == ([others[1]], [])


# The lock of a retry


def paused_in_the_retry_delay(scope, seconds):
    """`job` has failed, and its retry is due in 20 s. Then a pause begins."""
    world, pi = cluster(voters=1, workers=("pi",))
    world.conditions.started = lambda host, id_: (
        int(host is pi and world.latest_records[id_].attempt == 1),
        world.lasts_us,
    )
    uid = start(world, lock="db", retries=1, retry_delay_us=20 * SECOND_US, start_deadline_us=15 * SECOND_US, **on(pi))
    world.run_for(2)
    until_us, tag = world.true_wall_us + seconds * SECOND_US, "role=pi" if scope == "machine" else ""
    if scope == "job":
        edit(world, uid, paused_until=until_us)
    else:
        ask(world, commands.SetPaused(paused=True, until_wall_us=until_us, tag=tag))
    return world, uid


@pytest.mark.parametrize("scope", ["job", "machine", "cluster"])
def test_a_run_whose_retry_is_paused_releases_its_lock_and_must_acquire_it_again(scope):
    world, uid = paused_in_the_retry_delay(scope, 60)
    world.lasts_us = 70 * SECOND_US
    other = start(world, "other", lock="db", tags={"role": "server"}, start_deadline_us=5 * SECOND_US)
    world.lasts_us = SECOND_US
    world.run_for(68)
    assert (len(records(world, uid)), records(world, other)) == (1, [("running", "")])
    world.run_for(5)
    assert (records(world, uid)[1:], records(world, other), alerts(world)) == ([SUCCESS], [SUCCESS], [])


@pytest.mark.parametrize("scope", ["job", "machine", "cluster"])
def test_a_run_keeps_its_lock_during_a_pause_that_ends_before_its_retry_is_due(scope):
    world, uid = paused_in_the_retry_delay(scope, 5)
    other = start(world, "other", lock="db", tags={"role": "server"})
    world.run_for(25)
    assert order_of(world, {"job": uid, "other": other})[0] == ["job", "job", "other"]


# Child jobs


TOO_LATE = "skipped", f"{MISSED}; parent was reported too late; start_deadline is 20 s"


@pytest.mark.parametrize(("deadline_s", "then"), [(3600, [SUCCESS]), (20, [TOO_LATE])])
def test_a_late_success_of_a_lost_parent_run_can_still_trigger_the_child_job(deadline_s, then):
    world, laptop = cluster(voters=1, workers=("laptop",))
    world.lasts_us = 5 * SECOND_US
    put(world, "parent", "@manually", **on(laptop))
    more = {"parent_jobs": ("parent",), "tags": {"role": "server"}, "start_deadline_us": deadline_s * SECOND_US}
    child, always = put(world, "child", "@manually", **more), put(world, "always", "@manually", when="always", **more)
    run_now(world, "parent")
    world.run_for(1)
    began_us = world.true_wall_us
    world.split([laptop], [led(world)])
    world.run_for(140)
    world.heal()
    world.run_for(40)
    assert records(world, child) == [("skipped", "parent failed: parent"), *then]
    [once] = runs_of(world, always)
    assert began_us < once.scheduled_wall_us < began_us + 140 * SECOND_US


def test_the_children_of_a_missed_run_are_skipped_without_more_alerts():
    world, nas = cluster(voters=1, workers=("nas",))
    nas.crash()
    world.run_for(3)
    put(world, "parent", "@manually", tags={"role": "server"}, needs=("nas",), start_deadline_us=5 * SECOND_US)
    child = put(world, "child", "@manually", parent_jobs=("parent",))
    grandchild = put(world, "grandchild", "@manually", parent_jobs=("child",))
    run_now(world, "parent")
    world.run_for(80)
    assert records(world, child) == [("skipped", "parent failed: parent did not run")]
    assert records(world, grandchild) == [("skipped", "parent failed: child did not run")]
    assert [event for event, _ in alerts(world)] == ["missed"]


def late_on_a(job):
    """Returns a cluster in which a scheduled run has succeeded except on `a`, and a function that lets it run there."""
    world, a = cluster(voters=1, workers=("a",))
    world.conditions.passes = lambda host: host is not a
    if "only_if" not in job:
        a.crash()
        world.run_for(3)
    uid = put(world, "job", "@every 60s", **job)
    return world, uid, lambda: setattr(world.conditions, "passes", lambda _host: True) if a.is_up else a.start()


@pytest.mark.parametrize("job", [{"max_parallel": 1}, {"only_if": "check"}])
def test_a_child_job_starts_once_after_its_parent_has_finished_on_all_machines(job):
    world, _, release = late_on_a(job)
    child = put(world, "child", "@manually", parent_jobs=("job",), tags={"role": "server"})
    world.run_for(70)
    assert (len(world.conditions.commands), records(world, child)) == (1, [])
    release()
    world.run_for(20)
    assert (len(world.conditions.commands), records(world, child)) == (2, [SUCCESS])


@pytest.mark.parametrize("job", [{"max_parallel": 1}, {"only_if": "check"}, {}])
def test_an_ephemeral_job_stays_until_its_last_machine_has_run(job):
    world, uid, release = late_on_a(job | {"ephemeral": True})
    world.run_for(70)
    assert sorted(status for status, _ in records(world, uid)) == ["armed", "success"]
    release()
    world.run_for(20)
    assert uid not in led(world).agent.state.jobs


# Rollouts


def test_a_rollout_retries_a_failure_only_on_the_machine_that_failed():
    world, a, _ = cluster(voters=1, workers=("a", "b"))
    world.conditions.fails = lambda host: host is a
    uid = start(world, max_parallel=1, retries=1, retry_on="other", keep_going=True)
    world.run_for(10)
    assert [host.name for host in world.conditions.commands] == ["a", "a", "b", "host0"]
    assert run_of(runs_of(world, uid), 0).status == "failed"


def test_editing_a_disabled_job_does_not_stop_a_manual_run_that_goes_machine_by_machine():
    world, *_ = cluster(voters=1, workers=("a", "b"))
    uid = start(world, max_parallel=1, disabled=True)
    edit(world, uid, owner="ops")
    finish(world, uid)
    assert records(world, uid) == [SUCCESS] * 3


def test_a_rollout_that_a_blackout_interrupts_for_too_long_is_reported_as_missed():
    world, _ = cluster(voters=1, workers=("a",))
    world.lasts_us = 20 * SECOND_US
    with changed("meshcron.core.leader.waiting.decisions.STALL_US", 30 * SECOND_US):
        job = {"max_parallel": 1, "blackout": ("08:01-09:00",), "start_deadline_us": SECOND_US}
        uid = put(world, "job", "50 0 8 * * *", **job)
        world.run_for(75)
        why = "waiting for the end of blackout 08:01-09:00"
        assert by_machine(world, uid) == {"a": SUCCESS, "host0": ("armed", why)}
        world.run_for(100)
    assert alerts(world) == [("missed", f"gave up {why} after 30 s")]
    assert run_of(runs_of(world, uid), 0).status == "skipped"


# The order of catch-ups


def order_of(world, uids):
    started = sorted((one.started_wall_us, name) for name, uid in uids.items() for one in runs_of(world, uid))
    return [name for _, name in started], [(at_us - started[0][0]) // SECOND_US for at_us, _ in started]


@pytest.mark.parametrize("off", ["the machine", "the cluster", "the machine, and then the leader"])
def test_a_machine_catches_up_in_the_order_of_the_scheduled_times(off):
    world, pi = cluster(workers=("pi",))
    world.lasts_us = 4 * SECOND_US
    times = {"off": "0,40", "on": "20,59"}
    uids = {name: put(world, name, f"{at} 1 8 * * *", catch_up="all", **on(pi)) for name, at in times.items()}
    for host in (hosts := world.hosts if off == "the cluster" else [pi]):
        host.crash()
    world.run_for(200)
    for host in hosts:
        host.start()
    world.run_for(3)
    if "leader" in off:
        fail_over(world)
    world.run_for(100)
    names, seconds = order_of(world, uids)
    assert names == ["off", "on", "off", "on"]
    assert all(later - earlier >= 4 for earlier, later in pairwise(seconds))


@pytest.mark.parametrize(("deadline_us", "between"), [(HOUR_US, (19, 21)), (2 * MINUTE_US, (0, 18))])
def test_a_job_that_is_caught_up_waits_only_a_limited_time_for_the_job_due_before_it(deadline_us, between):
    """A machine returns and catches up on two jobs that were due 20 s apart. The first runs for an hour. The second
    starts after 20 s, or sooner if its start deadline requires that."""
    world, pi = cluster(voters=1, workers=("pi",))
    world.lasts_us = HOUR_US
    uids = {"dump": put(world, "dump", "0 1 8 * * *", **on(pi))}
    uids["upload"] = put(world, "upload", "20 1 8 * * *", start_deadline_us=deadline_us, **on(pi))
    pi.crash()
    world.run_for(125)
    pi.start()
    world.run_for(60)
    names, (_, seconds) = order_of(world, uids)
    assert (names, between[0] <= seconds <= between[1]) == (["dump", "upload"], True), seconds
