"""Tests draining: a reboot waits while its machine is in use, and new runs wait for the reboot or for a pause with
`drain`."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain import commands
from meshcron.domain.constants import MINUTE_US, SECOND_US
from tests.simulation.condition_scenes import alerts, by_machine, cluster, fail_over, finish, records, start
from tests.simulation.scenes import ask, changed, led, put, run_now, runs_of

pytestmark = pytest.mark.slow

SUCCESS = "success", ""
RUNNING = "running", ""
FOR_BACKUP = "armed", "waiting for backup on laptop"
FOR_REBOOT = "armed", "waiting for the reboot of nas"
NAS, LAPTOP = {"role": "nas"}, {"role": "laptop"}


@pytest.fixture(autouse=True)
def _an_hour_is_two_minutes():
    with (
        changed("meshcron.formats.pending.DRAIN_US", 2 * MINUTE_US),
        changed("meshcron.core.leader.waiting.decisions.STALL_US", 2 * MINUTE_US),
    ):
        yield


def home(backup_s, *, voters=1, **backup):
    """Start a backup from the laptop to the NAS. Returns the cluster, the NAS and the backup's uid."""
    world, _, nas = cluster(voters=voters, workers=("laptop", "nas"))
    world.lasts_us = backup_s * SECOND_US
    uid = start(world, "backup", tags=LAPTOP, needs=("nas",), **backup)
    world.run_for(1)
    world.lasts_us = 1000
    return world, nas, uid


def assign(world, host, tags):
    ask(world, commands.AssignTags(host.name, tags))
    world.tags[host.node_id] = host.tags = host.tags | tags


def starts(world, uid):
    return [one.started_wall_us for one in runs_of(world, uid) if one.started_wall_us]


def end(world, uid):
    """Return when a job's last run finished, less 0.1 s because the machines' clocks differ by some milliseconds."""
    return max(one.finished_wall_us for one in runs_of(world, uid)) - SECOND_US // 10


@pytest.mark.parametrize("only_if", ["", "check"])
def test_a_reboot_waits_for_a_running_backup_and_new_runs_wait_for_the_reboot(only_if):
    """A reboot of the NAS is requested during a backup. The reboot waits for the backup, and two later runs wait for
    the reboot. All succeed, although they wait beyond their start deadlines and the leader changes."""
    world, _, backup = home(70, voters=3)
    world.conditions.passes, short = lambda _host: True, {"start_deadline_us": 5 * SECOND_US}
    reboot = start(world, "reboot", tags=NAS, reboots=True, only_if=only_if, **short)
    world.run_for(1)
    scrub = start(world, "scrub", tags=NAS, **short)
    copy = start(world, "copy", tags=LAPTOP, needs=("nas",), **short)
    fail_over(world)
    world.run_for(30)
    assert [records(world, uid) for uid in (reboot, scrub, copy)] == [[FOR_BACKUP], [FOR_REBOOT], [FOR_REBOOT]]
    finish(world, copy)
    world.run_for(2)
    assert ([records(world, uid) for uid in (backup, reboot, scrub, copy)], alerts(world)) == ([[SUCCESS]] * 4, [])
    assert end(world, backup) <= min(starts(world, reboot))
    assert end(world, reboot) <= min(starts(world, scrub) + starts(world, copy))


@pytest.mark.parametrize("catch_up", ["skip", "latest", "all"])
def test_a_scheduled_run_waits_for_a_reboot_beyond_its_start_deadline(catch_up):
    world, _, _ = home(100)
    world.conditions.down_us = lambda _host: 20 * SECOND_US
    reboot = start(world, "reboot", tags=NAS, reboots=True)
    scrub = put(world, "scrub", "0 1 8 * * *", tags=NAS, catch_up=catch_up, start_deadline_us=5 * SECOND_US)
    finish(world, reboot, 200)
    world.run_for(3)
    assert (records(world, scrub), alerts(world)) == ([SUCCESS], [])
    assert end(world, reboot) <= min(starts(world, scrub))


def test_a_job_for_any_machine_misses_no_tick_while_one_machine_reboots():
    world, _, _ = home(20)
    for host in world.hosts[1:]:
        assign(world, host, {"disk": "yes"})
    tick = put(world, "tick", tags={"disk": "yes:1"})
    world.run_for(4)
    reboot = start(world, "reboot", tags=NAS, reboots=True)
    assert world.run_until(lambda: records(world, reboot) == [FOR_BACKUP], 5)
    finish(world, reboot)
    assert {one.status.value for one in runs_of(world, tick)[:-4]} == {"success"}
    assert records(world, reboot) == [SUCCESS]


def test_a_rolling_reboot_waits_only_a_limited_time_for_the_jobs_of_a_busy_machine():
    world, nas, _ = home(1000, voters=3)
    reboot = start(world, "reboot", max_parallel=1, reboots=True, start_deadline_us=10 * SECOND_US)
    world.run_for(60)
    fail_over(world)
    world.run_for(50)
    assert (by_machine(world, reboot)["laptop"], nas.boot_start) == (FOR_BACKUP, 1)
    world.run_for(10)
    assert by_machine(world, reboot)["laptop"] != FOR_BACKUP
    finish(world, reboot, 300)
    rest = dict.fromkeys(("host0", "host1", "host2", "nas"), SUCCESS)
    assert by_machine(world, reboot) == rest | {"laptop": ("success", "interrupted backup on laptop")}


@pytest.mark.parametrize("max_parallel", [0, 1])
def test_a_drained_sole_voter_reboots_after_a_machine_that_became_ready_meanwhile(max_parallel):
    world, nas = cluster(voters=1, workers=("nas",))
    world.lasts_us = 100 * SECOND_US
    start(world, "backup", tags={"role": "server"})
    world.lasts_us, world.conditions.passes = 1000, lambda host: host is not nas
    reboot = start(world, "reboot", reboots=True, max_parallel=max_parallel, only_if="check")
    world.run_for(5)
    assert by_machine(world, reboot)["host0"] == ("armed", "waiting for backup on host0")
    world.conditions.passes = lambda _host: True
    world.run_for(200)
    assert by_machine(world, reboot) == {"nas": SUCCESS, "host0": SUCCESS}
    runs = {one.agent: one for one in runs_of(world, reboot)}
    assert runs["nas"].finished_wall_us - SECOND_US // 10 <= runs["host0"].started_wall_us


def test_the_next_tick_of_a_reboot_job_does_not_extend_its_wait_for_running_jobs():
    world, _, _ = home(1000)
    reboot = put(world, "reboot", "@every 20s", tags=NAS, reboots=True)
    assert world.run_until(lambda: ("success", "interrupted backup on laptop") in records(world, reboot), 160)


def test_a_reboot_whose_only_if_check_fails_is_skipped_without_waiting_for_running_jobs():
    world, _, _ = home(100)
    world.conditions.passes = lambda _host: False
    reboot = start(world, "reboot", tags=NAS, reboots=True, only_if="check", otherwise="skip")
    finish(world, reboot, 2)
    assert records(world, reboot) == [("skipped", "not needed: only_if (exit code 1)")]


@pytest.mark.parametrize("cause", ["kill", "delete", "pause", "voters"])
def test_runs_that_wait_for_a_reboot_start_when_it_is_cancelled_or_cannot_proceed(cause):
    world, _, backup = home(100, voters=3)
    voter, other = (host for host in world.hosts[:3] if host is not led(world))
    ask(world, commands.PutJob(replace(led(world).agent.state.jobs[backup].job, needs=(voter.name,))))
    world.lasts_us = 100 * SECOND_US
    run_now(world, "backup")
    world.run_for(11)
    world.lasts_us, there = 1000, {"old": "yes"}
    assign(world, voter, there)
    reboot = put(world, "reboot", "@every 10s", tags=there, reboots=True)
    assert world.run_until(lambda: FOR_BACKUP in records(world, reboot), 12)
    scrub = start(world, "scrub", tags=there)
    assert records(world, scrub) == [("armed", f"waiting for the reboot of {voter.name}")]
    if cause == "voters":
        other.crash()
    else:
        requests = {
            "kill": commands.StopRun(runs_of(world, reboot)[0].run_id),
            "delete": commands.DeleteJob("reboot"),
            "pause": commands.SetPaused(paused=True),
        }
        world.deletable.add("reboot")
        ask(world, requests[cause])
    finish(world, scrub, 40 if cause == "voters" else 3)
    assert (records(world, scrub), voter.boot_start) == ([SUCCESS], 1)


def test_two_reboot_jobs_that_each_need_the_other_machine_run_one_after_the_other():
    world, _, _ = home(10)
    one = start(world, "one", tags=NAS, needs=("laptop",), reboots=True)
    two = start(world, "two", tags=LAPTOP, needs=("nas",), reboots=True)
    both = start(world, "both", tags={"role": "server"}, needs=("laptop", "nas"))
    assert records(world, both) == [("armed", "waiting for the reboot of laptop, nas")]
    world.run_for(40)
    assert [records(world, uid) for uid in (one, two, both)] == [[SUCCESS]] * 3
    assert end(world, one) <= min(starts(world, two))


def test_a_reboot_job_and_a_child_job_that_share_a_lock_do_not_deadlock():
    """A reboot job holds a lock while it waits for a backup to finish. The backup then triggers a child job that needs
    the same lock. All runs still succeed."""
    world, _, backup = home(10)
    child = put(world, "child", "@manually", parent_jobs=("backup",), tags=NAS, lock="disk")
    reboot = start(world, "reboot", tags=NAS, reboots=True, lock="disk")
    other = start(world, "other", tags={"role": "server"}, lock="disk")
    assert led(world).agent.state.lock_holder("disk") == "reboot on nas"
    world.run_for(40)
    assert [records(world, uid) for uid in (backup, reboot, other, child)] == [[SUCCESS]] * 4


def test_a_retry_waits_until_a_machine_that_it_needs_has_rebooted():
    world, _, backup = home(10, retries=1, timeout_us=5 * SECOND_US)
    reboot = start(world, "reboot", tags=NAS, reboots=True)
    assert world.run_until(lambda: FOR_REBOOT in records(world, backup), 30)
    finish(world, backup)
    assert [status for status, _ in records(world, backup)] == ["timeout", "success"]
    assert end(world, reboot) <= max(starts(world, backup))


def test_a_reboot_waits_for_a_standalone_job_without_blocking_its_runs():
    world, _, _ = home(1)
    world.lasts_us = 8 * SECOND_US
    local = put(world, "local", "@every 5s", tags=NAS, standalone=True)
    assert world.run_until(lambda: RUNNING in records(world, local), 20)
    reboot = start(world, "reboot", tags=NAS, reboots=True)
    world.run_for(60)
    assert records(world, reboot) == [("armed", "waiting for local on nas")]
    assert len(starts(world, local)) > 10


@pytest.mark.parametrize("drain", [False, True])
def test_a_run_that_needs_a_paused_machine_waits_only_if_the_pause_has_the_drain_option(drain):
    """A job on a laptop needs the NAS, which is paused. With `drain`, the job's scheduled run waits until the pause
    ends. A manual run starts in either case."""
    world, _, _ = home(1)
    copy = put(world, "copy", "0 1 8 * * *", tags=LAPTOP, needs=("nas",), start_deadline_us=5 * SECOND_US)
    ask(world, commands.SetPaused(paused=True, tag="meshcron.host=nas", drain=drain))
    # Pausing again without `drain` does not end the drain.
    ask(world, commands.SetPaused(paused=True, tag="meshcron.host=nas"))
    run_now(world, "copy")
    world.run_for(90)
    assert records(world, copy) == [SUCCESS, ("armed", "waiting for the end of the pause of nas") if drain else SUCCESS]
    ask(world, commands.SetPaused(paused=False, tag="meshcron.host=nas"))
    finish(world, copy, 3)
    assert (records(world, copy), alerts(world)) == ([SUCCESS] * 2, [])
