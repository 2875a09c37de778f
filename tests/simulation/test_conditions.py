"""Tests runs that wait for a machine (`needs`) or a check (`only_if`), rollouts (`max_parallel`), and reboots."""

from __future__ import annotations

from itertools import pairwise

import msgspec
import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.formats.pending import PASSED_US
from tests.simulation.condition_scenes import alerts, by_machine, cluster, fail_over, finish, records, start
from tests.simulation.scenes import ask, at_end, changed, led, put, run_now, runs_of

pytestmark = pytest.mark.slow

HOUR_US = 3600 * SECOND_US


@pytest.fixture(autouse=True)
def _short_times():
    with changed("meshcron.core.catalog.waiting.checks.CHECK_INTERVAL_US", 3 * SECOND_US):
        yield


# needs


@pytest.mark.parametrize("first", ["laptop", "nas"])
@pytest.mark.parametrize("on_etcd", [False, True])
def test_a_run_that_needs_another_machine_starts_only_when_both_machines_are_online(first, on_etcd):
    world, laptop, nas = cluster(workers=("laptop", "nas"), on_etcd=on_etcd)
    uid = put(world, "backup", "@every 20s", tags={"role": "laptop"}, needs=("nas",), start_deadline_us=12 * HOUR_US)
    laptop.crash()
    nas.crash()
    world.run_for(21)
    ask(world, commands.PutJob(msgspec.structs.replace(led(world).agent.state.jobs[uid].job, schedule="@yearly")))
    one, other = (laptop, nas) if first == "laptop" else (nas, laptop)
    one.start()
    world.run_for(3)
    fail_over(world)
    why = "waiting for nas" if first == "laptop" else "agent down: it starts when the agent is back"
    assert (records(world, uid), world.conditions.commands) == ([("armed", why)], [])
    other.start()
    finish(world, uid)
    assert (records(world, uid), world.conditions.commands, alerts(world)) == ([("success", "")], [laptop], [])


def test_a_run_waits_for_a_needed_machine_that_failed_at_the_same_time_as_the_leader():
    world, _, nas = cluster(workers=("laptop", "nas"))
    world.silent_chance = 1
    uid = put(world, "backup", "@every 5s", tags={"role": "laptop"}, needs=("nas",))
    world.run_for(3.5)
    nas.crash()
    led(world).crash()
    world.run_for(5)
    assert (records(world, uid), world.conditions.commands) == ([("armed", "waiting for nas")], [])


def test_a_waiting_run_holds_no_lock_and_is_missed_at_its_deadline():
    world, nas = cluster(workers=("nas",))
    nas.crash()
    world.run_for(3)
    uid = start(world, tags={"role": "server:1"}, needs=("nas",), lock="db", start_deadline_us=10 * SECOND_US)
    other = start(world, "other", tags={"role": "server:1"}, lock="db")
    finish(world, other)
    assert (records(world, uid), records(world, other)) == ([("armed", "waiting for nas")], [("success", "")])
    finish(world, uid)
    world.run_for(61)
    why = "gave up waiting for nas: start_deadline is 10 s"
    assert (records(world, uid), alerts(world)) == ([("skipped", why)], [("missed", why)])


@pytest.mark.parametrize(("catch_up", "runs"), [("skip", 0), ("latest", 1), ("all", 3)])
def test_the_catch_up_policy_limits_how_many_ticks_wait_for_an_offline_machine(catch_up, runs):
    world, nas = cluster(voters=1, workers=("nas",))
    nas.crash()
    world.run_for(3)
    uid = put(world, "job", "@every 10s", tags={"role": "server"}, needs=("nas",), catch_up=catch_up)
    world.run_for(32)
    nas.start()
    world.run_for(5)
    why = "gave up waiting for nas: catch_up is skip" if not runs else "replaced by a later run while waiting for nas"
    assert records(world, uid) == [("skipped", why)] * (3 - runs) + [("success", "")] * runs


# only_if


def test_an_only_if_check_is_repeated_until_it_passes_and_records_no_failure():
    world, _ = cluster(workers=("nas",))
    world.conditions.passes, world.process_output = lambda _host: False, "mounting\nnot mounted\n"
    uid = start(world, tags={"role": "nas"}, only_if="check", lock="db")
    world.run_for(7)
    [waiting], state = runs_of(world, uid), led(world).agent.state
    assert (waiting.reason, state.locks.holders, state.open) == (
        "waiting for only_if (exit code 1: not mounted)",
        {},
        {},
    )
    assert [round((b - a) / SECOND_US) for (_, a), (_, b) in pairwise(world.conditions.checks)] == [3, 3]
    fail_over(world)
    world.conditions.passes = lambda _host: True
    finish(world, uid)
    [done], job = runs_of(world, uid), led(world).agent.state.jobs[uid]
    assert (done.status, done.attempt, done.public_id) == (Status.SUCCESS, 1, waiting.public_id)
    assert (job.success_count, job.error_count, alerts(world)) == (1, 0, [])
    at_end(world)


def test_a_failed_run_stays_failed_if_the_precondition_of_its_retry_never_passes():
    (world,) = cluster(voters=1)
    world.conditions.passes = lambda _host: not world.conditions.commands
    world.conditions.fails = lambda _host: True
    uid = start(world, only_if="check", retries=1, start_deadline_us=5 * SECOND_US)
    world.run_for(70)
    why = "gave up waiting for only_if (exit code 1): start_deadline is 5 s"
    assert records(world, uid) == [("failed", "exit code 1"), ("skipped", why)]
    assert alerts(world) == [("failure", f"exit code 1; its retry did not start: {why}")]
    assert led(world).agent.state.jobs[uid].error_count == 1


def test_a_frequent_job_whose_only_if_check_never_passes_is_reported_as_missed():
    (world,) = cluster(voters=1)
    world.conditions.passes = lambda _host: False
    put(world, "job", only_if="check", start_deadline_us=5 * SECOND_US)
    world.run_for(8)
    assert [event for event, _ in alerts(world)] == ["missed"]


def test_an_only_if_check_is_repeated_if_its_success_is_reported_too_late():
    world, laptop = cluster(workers=("laptop",))

    def passes(_host):
        if len(world.conditions.checks) == 1:
            world.later(10_000, lambda: laptop.pause(PASSED_US + 2 * SECOND_US))
        return True

    world.conditions.passes = passes
    with changed("meshcron.core.leader.placement.intents.START_WINDOW_US", 3 * SECOND_US):
        uid = start(world, tags={"role": "laptop"}, only_if="check")
        finish(world, uid)
    assert (records(world, uid), len(world.conditions.checks)) == ([("success", "")], 2)


@pytest.mark.parametrize("during_check", [False, True])
def test_a_waiting_run_can_be_killed(during_check):
    (world,) = cluster(voters=1)
    world.conditions.passes = lambda _host: during_check
    uid = put(world, "job", "@manually", only_if="check")
    call = world.ask(commands.RunJob("job"))
    while not world.conditions.checks:
        world.run_for(0.005)
    world.run_for(0 if during_check else 1)
    ask(world, commands.StopRun(world.answers[call].run_id))
    world.run_for(5)
    assert (records(world, uid), world.conditions.commands) == ([("skipped", "stopped")], [])


def test_a_job_for_one_of_several_machines_runs_where_its_only_if_check_passes():
    (world,) = cluster()
    for chosen in world.hosts:
        world.conditions.passes = lambda host, chosen=chosen: host is chosen
        uid = start(world, chosen.name, tags={"role": "server:1"}, only_if="check")
        finish(world, uid, 2)
        assert by_machine(world, uid) == {chosen.name: ("success", "")}


# max_parallel


@pytest.mark.parametrize("most", [1, 2])
def test_the_max_parallel_option_limits_how_many_machines_execute_a_run_at_once(most):
    world, *workers = cluster(workers=("a", "b"))
    put(world, "job", "@manually", max_parallel=most, lock="db", concurrency="forbid", start_deadline_us=SECOND_US)
    child = put(world, "child", "@manually", parent_jobs=("job",), tags={"role": "a"})
    other = put(world, "other", "@manually", lock="db", tags={"role": "a"})
    run_now(world, "job")
    world.run_for(1.5)
    run_now(world, "other")
    assert "forbids a second run" in str(ask(world, commands.RunJob("job")))
    world.run_for(10)
    runs = runs_of(world, led(world).agent.state.uids["job"])
    assert [one.status for one in runs] == [Status.SUCCESS] * 5
    order = world.conditions.commands
    assert (set(order[:2]), order[-1]) == (set(workers), led(world))
    middles = [one.started_wall_us + SECOND_US // 2 for one in runs]
    assert max(sum(one.started_wall_us < at < one.finished_wall_us for one in runs) for at in middles) == most
    last_us = max(one.finished_wall_us for one in runs)
    for uid in (child, other):
        [after] = runs_of(world, uid)
        assert after.started_wall_us > last_us - 50_000  # the clocks differ


@pytest.mark.parametrize("keep_going", [False, True])
def test_a_failure_on_one_machine_skips_the_remaining_machines_without_the_keep_going_option(keep_going):
    world, _, b, _ = cluster(voters=1, workers=("a", "b", "c"))
    world.conditions.fails = lambda host: host is b
    uid = put(world, "job", "@manually", max_parallel=1, keep_going=keep_going, retries=1, retry_delay_us=SECOND_US)
    cleanup = put(world, "cleanup", "@manually", parent_jobs=("job",), when="failure", tags={"role": "a"})
    run_now(world, "job")
    world.run_for(10)
    rest = ("success", "") if keep_going else ("skipped", "not started: the run failed on b")
    assert [host.name for host in world.conditions.commands] == ["a", "b", "b"] + ["c", "host0"] * keep_going
    assert [by_machine(world, uid)[name] for name in ("c", "host0")] == [rest, rest]
    assert alerts(world) == [("failure", "exit code 1" + ("" if keep_going else "; not started on c, host0"))]
    assert records(world, cleanup) == [("success", "")]


def test_a_rollout_continues_past_an_offline_machine_and_finally_skips_it():
    world, _, b = cluster(voters=1, workers=("a", "b"))
    world.lasts_us = 4 * SECOND_US
    with changed("meshcron.core.leader.waiting.decisions.STALL_US", 10 * SECOND_US):
        uid = start(world, max_parallel=1, start_deadline_us=SECOND_US, lock="db")
        child = put(world, "child", "@manually", parent_jobs=("job",))
        b.crash()
        finish(world, uid)
    assert by_machine(world, uid) == {
        "a": ("success", ""),
        "b": ("skipped", "gave up waiting for b after 10 s"),
        "host0": ("success", ""),
    }
    state = led(world).agent.state
    assert (records(world, child), state.pending, state.locks.holders) == ([("skipped", "parent failed: job")], {}, {})
    assert (state.jobs[uid].last_status, state.jobs[child].last_status) == ("skipped", "skipped")


def test_a_manual_run_on_one_machine_at_a_time_completes_despite_a_pause_and_a_failover():
    world, *_ = cluster(workers=("a", "b"))
    ask(world, commands.SetPaused(paused=True, allow_new_jobs=True))
    uid = start(world, max_parallel=1)
    fail_over(world)
    finish(world, uid)
    assert (records(world, uid), len(set(world.conditions.commands))) == ([("success", "")] * 5, 5)


# reboots


@pytest.mark.parametrize(("seed", "most", "on_etcd"), [(1, 1, False), (2, 1, False), (3, 0, False), (4, 1, True)])
def test_all_voters_reboot_once_and_no_tick_is_missed(seed, most, on_etcd):
    """A job reboots all three voters, the leader last, while another job keeps running. The simulator checks that two
    voters are never down together (invariant 24)."""
    (world,) = cluster(seed, on_etcd=on_etcd)
    world.lasts_us, leader = 1000, led(world)
    ticks = put(world, "tick", tags={"role": "server:1"})
    uid = start(world, max_parallel=most, reboots=True, listed=False)
    finish(world, uid)
    assert (records(world, uid), alerts(world)) == ([("success", "")] * 3, [])
    assert (len(set(world.conditions.commands)), world.conditions.commands[2:]) == (3, [leader])
    assert all(one.finished_wall_us - one.started_wall_us > 5 * SECOND_US for one in runs_of(world, uid))
    at_end(world)
    assert {one.status for one in runs_of(world, ticks) if one.status.final} == {Status.SUCCESS}


def test_two_jobs_do_not_reboot_two_voters_at_once():
    (world,) = cluster()
    followers = [host for host in world.hosts if host is not led(world)]
    uid = put(world, "one", "@manually", reboots=True), put(world, "two", "@manually", reboots=True)
    world.ask_together(
        *((commands.RunJob(name, on=(host.name,)), "") for name, host in zip(("one", "two"), followers, strict=True))
    )
    world.run_for(3)
    assert sorted(records(world, uid[0]) + records(world, uid[1])) == [
        ("armed", "waiting for a majority of the other voters"),
        ("running", ""),
    ]
    world.run_for(25)
    assert records(world, uid[0]) + records(world, uid[1]) == [("success", "")] * 2


def test_a_reboot_job_does_not_fail_over_from_a_dead_worker_to_a_voter_needed_for_quorum():
    """A run that reboots its machine is waiting on a worker when that worker and one of the three voters crash.
    Rebooting another voter would lose the majority, so the run keeps waiting for the worker."""
    world, worker, nas = cluster(workers=("server", "nas"))
    down = next(host for host in world.hosts if host is not led(world))
    world.lasts_us = 60 * SECOND_US
    put(world, "busy", "@manually")
    ask(world, commands.RunJob("busy", on=tuple(host.name for host in world.hosts[:3])))  # so the worker is chosen
    nas.crash()
    world.run_for(3)
    uid = put(world, "job", "@every 20s", tags={"role": "server:1"}, needs=("nas",), reboots=True)
    assert world.run_until(lambda: by_machine(world, uid) == {"server": ("armed", "waiting for nas")}, 21)
    worker.crash()
    down.crash()
    world.run_for(3)
    nas.start()
    world.run_for(5)
    assert (by_machine(world, uid), world.conditions.commands) == ({"server": ("armed", "waiting for server")}, [])


def test_a_rolling_reboot_stops_when_a_machine_does_not_return():
    (world,) = cluster()
    leader = led(world)
    world.conditions.down_us = lambda _host: None if len(world.conditions.commands) == 2 else 5 * SECOND_US
    uid = start(world, max_parallel=1, reboots=True, listed=False, timeout_us=20 * SECOND_US)
    finish(world, uid, 200)
    first, second = world.conditions.commands
    why = f"the machine did not return within 20 s; not started on {leader.name}"
    assert by_machine(world, uid) == {
        first.name: ("success", ""),
        second.name: ("timeout", why),
        leader.name: ("skipped", f"not started: the run failed on {second.name}"),
    }
    assert alerts(world) == [("failure", why)]


def test_a_rolling_reboot_restarts_the_only_voter_last():
    world, *workers = cluster(voters=1, workers=("a", "b"))
    uid = start(world, reboots=True)
    world.run_for(3)
    assert set(world.conditions.commands) == set(workers)
    world.run_for(30)
    assert records(world, uid) == [("success", "")] * 3
