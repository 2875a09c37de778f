"""An agent is stopped cleanly for minutes, while its machine and its processes keep running."""

from __future__ import annotations

from dataclasses import replace

import pytest

from meshcron.core.catalog.state.wait_texts import wait_reasons
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.domain.reasons import SLEPT_TOO_LONG
from tests.simulation.outcomes.check.judging import judge
from tests.simulation.outcomes.playing import play
from tests.simulation.outcomes.story import parse
from tests.simulation.scenes import START_BY_S, changed, led, put
from tests.simulation.standalone_scenes import WORKERS, Site, every

LASTS = 150
STOPPED_S = START_BY_S + 10
ONE_WORKER = {"role": "worker:1"}


def start_long_run(site, **more):
    """Start a run of LASTS seconds. Returns its job's uid, and its machine."""
    site.add_receiver()
    site.lasts = LASTS
    uid = put(site.world, "job", "@manually", **{"tags": WORKERS, **more})
    site.do(commands.RunJob("job"))
    site.run(1)
    site.lasts = 1
    [host] = [host for host in site.world.hosts if host.processes]
    return uid, host


def queue_for_lock(site, at=0, **more):
    uid = put(site.world, "other", "@manually", tags={"at": str(at)}, lock="db", **more)
    site.do(commands.RunJob("other"))
    return uid


def statuses(site, uid):
    return [record.status for record in sorted(site.records(uid), key=lambda record: record.attempt)]


def job_events(site):
    return [event for event, _ in site.notices() if not event.startswith("machine")]


def test_a_run_keeps_its_lock_until_its_agent_reports_the_result():
    site = Site()
    uid, host = start_long_run(site, lock="db")
    other = queue_for_lock(site)
    host.stop()
    site.run(LASTS + 10)
    [holder], [waiting] = site.records(uid), site.records(other)
    assert (holder.status, waiting.status) == (Status.RUNNING, Status.ARMED)
    assert wait_reasons(led(site.world).agent.state, other) == {
        waiting.run_id: f"lock db is held by job on {host.name}, whose agent is stopped "
        f"(start it, or release the lock: meshcron kill {holder.public_id})"
    }
    host.start()
    site.run(5)
    assert (statuses(site, uid), statuses(site, other), job_events(site)) == ([Status.SUCCESS], [Status.SUCCESS], [])


@pytest.mark.parametrize("is_leader", [True, False], ids=["leader", "follower"])
def test_the_lock_outlasts_a_restart_of_all_other_agents(is_leader):
    site = Site(voters=3, workers=0)
    hosts = site.world.hosts
    at = next(at for at, host in enumerate(hosts) if (host is led(site.world)) == is_leader)
    uid, stopped = start_long_run(site, lock="db", tags={"at": str(at)})
    other = queue_for_lock(site, (at + 1) % 3)
    stopped.stop()
    site.run(3)
    for host in (host for host in hosts if host is not stopped):
        host.crash()
        host.start()
    site.run(STOPPED_S)
    assert (statuses(site, uid), statuses(site, other)) == ([Status.RUNNING], [Status.ARMED])


@pytest.mark.parametrize(
    ("more", "runs"),
    [
        ({"tags": ONE_WORKER, "concurrency": "queue"}, 1),
        ({"tags": ONE_WORKER, "concurrency": "replace"}, 1),
        ({"tags": ONE_WORKER, "on_lost": "rerun"}, 0),
        ({"max_parallel": 1, "keep_going": True}, 0),
    ],
    ids=["queue", "replace", "rerun", "rollout"],
)
def test_no_other_machine_starts_what_the_process_excludes(more, runs):
    site = Site(workers=2)
    _, host = start_long_run(site, **more)
    host.stop()
    site.run(1)
    for _ in range(runs):
        site.do(commands.RunJob("job"))
    site.run(STOPPED_S)
    assert [start.machine for start in site.starts] == [host.name]


def test_a_job_that_waits_for_the_lock_alerts():
    site = Site()
    _, host = start_long_run(site, lock="db")
    host.stop()
    other = put(site.world, "other", every(60), tags={"at": "0"}, lock="db", start_deadline_us=20 * SECOND_US)
    site.run(STOPPED_S)
    assert (site.ticks(other), job_events(site)[0]) == ([], "missed")
    assert "whose agent is stopped (start it, or release the lock" in site.skips(other)[0][0]


def test_a_job_that_forbids_overlap_alerts():
    site = Site(workers=2)
    uid, host = start_long_run(site, tags=ONE_WORKER, concurrency="forbid", start_deadline_us=20 * SECOND_US)
    host.stop()
    site.edit(uid, schedule=every(60))
    site.run(STOPPED_S)
    assert (len(site.starts), job_events(site)[0]) == (1, "missed")


def test_a_kill_releases_the_lock_and_ends_the_process_when_the_agent_starts():
    site = Site()
    uid, host = start_long_run(site, lock="db")
    other = queue_for_lock(site)
    host.stop()
    site.run(70)
    site.do(commands.StopRun(run_id=site.records(uid)[0].run_id))
    site.run(4)
    assert (statuses(site, uid), statuses(site, other)) == ([Status.LOST], [Status.SUCCESS])
    host.start()
    site.run(15)
    assert host.processes == {}


def test_the_lock_is_released_after_the_limit_for_a_sleeping_machine():
    site = Site()
    uid, host = start_long_run(site, lock="db")
    host.stop()
    with changed("meshcron.core.leader.losses.SLEEP_MAX_US", int(STOPPED_S * SECOND_US)):
        site.run(STOPPED_S + 3)
    assert [(record.status, record.reason) for record in site.records(uid)] == [(Status.LOST, SLEPT_TOO_LONG)]


@pytest.mark.parametrize("more", [{}, {"lock": "db", "timeout_us": 20 * SECOND_US}], ids=["no lock", "timeout"])
def test_a_run_that_is_in_no_way_is_lost(more):
    site = Site()
    uid, host = start_long_run(site, **more)
    host.stop()
    site.run(STOPPED_S)
    assert statuses(site, uid) == [Status.LOST]


def test_a_stop_does_not_count_for_a_later_power_loss():
    site = Site()
    uid, host = start_long_run(site, lock="db")
    host.stop()
    site.run(3)
    host.start()
    site.run(3)
    host.crash()
    site.run(STOPPED_S)
    assert statuses(site, uid) == [Status.LOST]


def test_a_shutdown_of_the_machine_keeps_no_lock():
    site = Site()
    uid, host = start_long_run(site, lock="db")
    host.shut_down(cleanup_us=LASTS * SECOND_US)
    site.run(STOPPED_S)
    assert statuses(site, uid) == [Status.LOST]


def test_the_removal_of_the_machine_releases_the_lock():
    site = Site()
    uid, host = start_long_run(site, lock="db")
    host.stop()
    site.run(5)
    site.do(commands.RemoveMember(host.name))
    site.run(START_BY_S)
    assert statuses(site, uid) == [Status.LOST]


def stop_before_run(site, seconds, **more):
    """Stop the agent of `site.worker` this long before a run for which it has the order. Returns the job's uid."""
    site.add_receiver()
    site.run_to(1, of=30)
    uid = put(site.world, "job", every(30), tags={"at": site.worker.tags["at"]}, **more)
    site.run_to(-seconds, of=30)
    assert statuses(site, uid) == [Status.ARMED]
    site.worker.stop()
    site.run(5)
    site.edit(uid, schedule="0 0 0 1 1 *")
    return uid


@pytest.mark.parametrize(("is_leader", "more"), [(False, {"lock": "db"}), (True, {})], ids=["worker", "leader"])
def test_a_run_that_is_due_after_the_exit_waits_for_its_machine_without_an_alert(is_leader, more):
    site = Site(voters=3 if is_leader else 1)
    if is_leader:
        site.worker = led(site.world)
    uid = stop_before_run(site, 1.5, **more)
    site.run(STOPPED_S)
    assert (Status.LOST in statuses(site, uid), led(site.world).agent.state.locks.holders) == (False, {})
    site.worker.start()
    site.run(5)
    assert (len(site.starts), statuses(site, uid)[-1], job_events(site)) == (1, Status.SUCCESS, [])


def test_a_process_that_starts_at_its_barrier_after_the_exit_keeps_its_lock_and_runs_once():
    site = Site()
    starts = []
    site.world.conditions.started = lambda host, _id: starts.append(host.is_up) or (0, LASTS * SECOND_US)
    uid = stop_before_run(site, 0.25, lock="db")
    site.run(STOPPED_S)
    assert (statuses(site, uid), list(led(site.world).agent.state.locks.holders)) == ([Status.ARMED], ["db"])
    site.worker.start()
    site.run(20)
    assert (starts, statuses(site, uid)) == ([False], [Status.SUCCESS])


CRASH_STORY = """
machine web1 role=web
machine web2 role=web worker
job holder at=23:58:10 on=web2 lock=db lasts=100
job other at=23:58:20 on=web1 lock=db
23:58:15 crash 120 web2
"""


def test_the_outcome_check_accepts_a_second_holder_after_a_crash_but_not_after_a_clean_stop():
    crashed = play(parse(CRASH_STORY))
    [down] = (outage for outage in crashed.outages if outage.kind == "down")
    stopped = replace(crashed, outages=[*crashed.outages, replace(down, kind="stopped cleanly")])
    assert judge(crashed).violations == []
    assert ("overlap", "other") in {(violation.rule, violation.job) for violation in judge(stopped).violations}
