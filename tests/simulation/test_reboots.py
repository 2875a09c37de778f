"""A `@reboot` job runs when a machine boots, but not when only its agent restarts. It may run until the shutdown."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import INDEFINITE_US, SECOND_US
from meshcron.domain.model import HOST_TAG
from meshcron.domain.reasons import AGENT_SILENT, MACHINE_RESTARTED, NO_MATCH
from tests.simulation.condition_scenes import alerts, cluster, finish, records, start
from tests.simulation.scenes import at_end, changed, follower, formed_cluster, led, put, run_now, runs_of

KILLED, RUNNING = ("killed", MACHINE_RESTARTED), ("running", "")
NAS = {"role": "nas"}
LOST_SECONDS = 135
"""After this time, the simulated leader has given up the runs of a silent machine."""


def test_a_reboot_job_runs_once_per_boot_and_not_per_agent_restart() -> None:
    """An agent restarts without a reboot, as in an upgrade. It reports which of its starts was the first since the
    boot."""
    world = formed_cluster(7)
    uid = put(world, "boot", "@reboot")
    one = follower(world)
    for boots in (1, 2):
        one.boot_start = one.starts_taken + 1
        for _ in range(2):
            one.crash()
            world.run_for(2)
            one.start()
            world.run_for(8)
        assert [run.node_id for run in runs_of(world, uid)] == [one.node_id] * boots
    at_end(world)


def running_sensor(voters=1, **job):
    """Return a cluster, its worker, and the uid of a `@reboot` job that runs there for an hour."""
    world, nas = cluster(voters=voters, workers=("nas",))
    nas.facts = {HOST_TAG: "nas"}
    nas.crash()
    nas.start()
    world.run_for(3)
    world.lasts_us = 3600 * SECOND_US
    uid = put(world, "sensor", "@reboot", **{"tags": NAS, **job})
    run_now(world, "sensor")
    world.run_for(1)
    return world, nas, uid


@pytest.mark.parametrize("seconds_off", [1, LOST_SECONDS])
@pytest.mark.parametrize("job", [{}, {"concurrency": "forbid", "tags": {HOST_TAG: "nas"}}])
def test_each_shutdown_kills_the_run_and_the_boot_starts_the_next(seconds_off, job):
    world, nas, uid = running_sensor(retries=1, on_lost="rerun", **job)
    child = put(world, "child", "@manually", parent_jobs=("sensor",), when="always")
    for _ in range(2):
        nas.reboot(seconds_off * SECOND_US)
        world.run_for(seconds_off + 10)
    assert (records(world, uid), records(world, child), alerts(world)) == ([KILLED, KILLED, RUNNING], [], [])


@pytest.mark.parametrize("policy", ["allow", "forbid", "queue", "replace"])
def test_the_only_machine_of_a_cluster_starts_the_job_again_under_every_concurrency_policy(policy):
    (world,) = cluster(voters=1)
    world.lasts_us = 3600 * SECOND_US
    uid = put(world, "sensor", "@reboot", concurrency=policy)
    for _ in range(2):
        led(world).reboot(SECOND_US)
        world.run_for(10)
    assert (records(world, uid), alerts(world)) == ([KILLED, RUNNING], [])


def test_a_leader_that_has_not_seen_the_shutdown_waits_for_the_machine_too():
    world, nas, uid = running_sensor()
    nas.reboot(LOST_SECONDS * SECOND_US)
    led(world).reboot(SECOND_US)
    world.run_for(LOST_SECONDS + 10)
    assert (records(world, uid), alerts(world)) == ([KILLED, RUNNING], [])


@pytest.mark.parametrize("why", ["power loss", "lock"])
def test_a_run_is_lost_until_its_machine_returns_after_a_power_loss_or_if_it_holds_a_lock(why):
    world, nas, uid = running_sensor(lock="disk" * (why == "lock"))
    if why == "power loss":
        nas.crash()
        nas.reboot(LOST_SECONDS * SECOND_US)
    else:
        nas.shut_down(cleanup_us=LOST_SECONDS * SECOND_US)  # the process outlasts the shutdown, so nothing is reported
        world.later(LOST_SECONDS * SECOND_US, nas.start)
    world.run_for(LOST_SECONDS)
    assert (records(world, uid), led(world).agent.state.locks.holders) == ([("lost", AGENT_SILENT)], {})
    world.run_for(10)
    state = led(world).agent.state
    assert records(world, uid) == [("killed", f"{MACHINE_RESTARTED}; was lost: {AGENT_SILENT}"), RUNNING]
    assert (alerts(world), state.health.has_problem(uid, state.jobs[uid].job)) == ([("failure", AGENT_SILENT)], False)


def test_a_reboot_waits_for_the_job_and_names_the_option_until_that_is_set():
    world, _, uid = running_sensor()
    reboot = start(world, "update", tags=NAS, reboots=True)
    world.run_for(5)
    remedy = "if it runs until the shutdown: meshcron set sensor --overdue-after never"
    assert records(world, reboot) == [("armed", f"waiting for sensor on nas ({remedy})")]
    put(world, "sensor", "@reboot", tags=NAS, overdue_after_us=INDEFINITE_US)
    finish(world, reboot)
    world.run_for(3)
    assert (records(world, reboot), records(world, uid), alerts(world)) == ([("success", "")], [KILLED, RUNNING], [])


def test_a_boot_that_is_decided_late_does_not_start_a_job_that_has_moved_to_other_machines() -> None:
    """The first leader makes no decision about the run, so the next one finds it without a reason."""
    world = formed_cluster(7)
    worker = world.add({"role": "nas"}, can_vote=False)
    worker.start()
    world.run_for(3)
    uid = put(world, "boot", "@reboot", tags=NAS)
    with changed("meshcron.core.leader.waiting.decisions.Decisions.decide", lambda *_, **__: []):
        worker.reboot(SECOND_US)
        assert world.run_until(lambda: bool(led(world).agent.state.waiting), 20)
        world.run_for(6)
        put(world, "boot", "@reboot", tags={"role": "web"})
        led(world).crash()
    world.run_for(10)
    assert not world.starts
    assert [(one.status, one.reason) for one in runs_of(world, uid)] == [("skipped", NO_MATCH)]
