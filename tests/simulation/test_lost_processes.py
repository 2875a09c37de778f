"""A machine returns while the process of a lost run is alive, or with its result."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.domain.reasons import AGENT_SILENT, ENDED_ON_RETURN
from meshcron.domain.results import Attempt, decisive
from meshcron.formats import messages
from tests.simulation.scenes import START_BY_S, led, put
from tests.simulation.standalone_scenes import WORKERS, Site, every

LASTS = 200
ENDED = (Status.LOST, f"{AGENT_SILENT}; {ENDED_ON_RETURN}")


def lose(site, schedule="@manually", **more):
    """Start a long run on the last worker, and cut that off until the run is lost. Returns the job's uid."""
    site.add_receiver()
    site.lasts = LASTS
    uid = put(site.world, "job", schedule, **{"tags": WORKERS, **more})
    if schedule == "@manually":
        site.do(commands.RunJob("job"))
    assert site.world.run_until(lambda: site.records(uid, Status.RUNNING), 40)
    [site.worker] = [host for host in site.workers if host.processes]
    site.lasts = 1
    site.cut_off(START_BY_S + 10)
    assert records(site, uid)[0].status is Status.LOST
    return uid


def lose_with_waiting_rerun(site, **more):
    """Lose a run whose rerun moves, and needs an offline machine. Returns the job, its child and that machine."""
    site.lasts = LASTS
    needed = site.world.add({}, can_vote=False)
    needed.start()
    site.run(5)
    options = {"tags": {"role": "worker:1"}, "on_lost": "rerun", "needs": (needed.name,)}
    uid = put(site.world, "job", "@manually", **options, **more)
    child = put(site.world, "child", "@manually", tags={"at": "0"}, parent_jobs=("job",))
    site.do(commands.RunJob("job"))
    site.run(1)
    [site.worker] = [host for host in site.workers if host.processes]
    site.lasts = 1
    needed.crash()
    site.cut_off(START_BY_S + 10)
    return uid, child, needed


def records(site, uid):
    return sorted(site.records(uid), key=lambda record: (record.scheduled_wall_us, record.attempt))


def statuses(site, uid):
    return [record.status for record in records(site, uid)]


def events(site):
    return [event for event, _ in site.notices() if event in ("failure", "recovery")]


@pytest.mark.parametrize(
    "edit", [{}, {"command": "other"}, {"disabled": True}], ids=["unchanged", "edited", "disabled"]
)
def test_a_lost_run_is_running_again_and_holds_its_lock(edit):
    site = Site()
    uid = lose(site, lock="db")
    other = put(site.world, "other", "@manually", tags={"at": "0"}, lock="db")
    child = put(site.world, "child", "@manually", tags={"at": "0"}, parent_jobs=("job",))
    site.edit(uid, **edit)
    site.heal()
    site.do(commands.RunJob("other"))
    site.run(5)
    assert (statuses(site, uid), statuses(site, other)) == ([Status.RUNNING], [Status.ARMED])
    site.run(LASTS - START_BY_S)
    assert [statuses(site, job) for job in (uid, other, child)] == [[Status.SUCCESS]] * 3
    assert (site.job(uid).success_count, site.job(uid).error_count) == (1, 0)
    assert events(site) == ["failure", "recovery"]


def test_a_run_that_is_running_again_can_be_killed():
    site = Site()
    uid = lose(site)
    site.heal()
    site.do(commands.StopRun(run_id=records(site, uid)[0].run_id))
    site.run(15)
    assert (statuses(site, uid), site.worker.processes) == ([Status.KILLED], {})


@pytest.mark.parametrize("is_report_delayed", [False, True])
@pytest.mark.parametrize("more", [{"concurrency": "forbid"}, {"lock": "db"}], ids=["forbid", "lock"])
def test_a_catch_up_does_not_start_beside_the_process(more, is_report_delayed):
    site = Site()
    uid = lose(site, every(30), **more)
    site.run(30)
    site.world.hold = lambda _source, _target, message: (
        is_report_delayed and isinstance(message, messages.StartedReport)
    )
    site.heal()
    site.world.hold = None
    site.run(5)
    assert (records(site, uid)[0].status, len(site.starts)) == (Status.RUNNING, 1)


def test_a_new_leader_asks_for_the_process():
    site = Site(voters=3)
    uid = lose(site, concurrency="forbid")
    site.world.hold = lambda _source, _target, message: isinstance(message, messages.Stop)
    site.heal()
    led(site.world).crash()
    site.world.hold = None
    site.run(10)
    assert statuses(site, uid) == [Status.RUNNING]


@pytest.mark.parametrize("lasts", [1, LASTS], ids=["finished", "running"])
def test_the_process_is_ended_if_the_next_holder_of_its_lock_has_started(lasts):
    site = Site()
    uid = lose(site, lock="db")
    put(site.world, "other", "@manually", tags={"at": "0"}, lock="db")
    site.lasts = lasts
    site.do(commands.RunJob("other"))
    site.run(5)
    site.heal(15)
    assert ([(record.status, record.reason) for record in records(site, uid)], site.worker.processes) == ([ENDED], {})


def test_the_process_is_ended_if_its_rerun_has_started():
    site = Site(workers=2)
    uid = lose(site, tags={"role": "worker:1"}, on_lost="rerun")
    site.heal(15)
    assert [(record.status, record.reason) for record in records(site, uid)] == [ENDED, (Status.SUCCESS, "")]
    assert not site.worker.processes


def test_the_process_is_ended_if_it_overlaps_a_later_run_despite_forbid():
    site = Site(workers=2)
    uid = lose(site, tags={"role": "worker:1"}, concurrency="forbid")
    site.lasts = LASTS
    site.do(commands.RunJob("job"))
    site.heal(15)
    assert [(record.status, record.reason) for record in records(site, uid)] == [ENDED, (Status.RUNNING, "")]


@pytest.mark.parametrize("offline", [0, LASTS - START_BY_S], ids=["process", "success"])
def test_the_report_of_a_lost_run_cancels_a_rerun_that_waits_for_a_condition(offline):
    site = Site(workers=2)
    uid, child, needed = lose_with_waiting_rerun(site, start_deadline_us=2 * LASTS * SECOND_US)
    site.run(offline)
    assert statuses(site, uid) == [Status.LOST, Status.ARMED]
    site.heal()
    needed.start()
    site.run(LASTS - START_BY_S - offline + 10)
    assert (statuses(site, uid), statuses(site, child)) == ([Status.SUCCESS], [Status.SUCCESS])
    assert not led(site.world).agent.state.pending


@pytest.mark.parametrize("offline", [0, LASTS - START_BY_S], ids=["process", "success"])
@pytest.mark.parametrize("fails", [False, True])
def test_a_lost_run_continues_after_its_rerun_was_given_up(offline, fails):
    site = Site(workers=2)
    site.fails = lambda _host: fails and not site.starts
    uid, child, needed = lose_with_waiting_rerun(site, retries=1, start_deadline_us=15 * SECOND_US)
    site.run(20 + offline)
    assert statuses(site, uid) == [Status.LOST, Status.SKIPPED]
    needed.start()
    site.heal(LASTS - START_BY_S - offline + 10)
    is_retried = fails and not offline
    expected = [Status.FAILED if fails else Status.SUCCESS, Status.SKIPPED, *[Status.SUCCESS] * is_retried]
    assert sorted(statuses(site, uid)) == sorted(expected)
    has_succeeded = Status.SUCCESS in expected
    counts = site.job(uid).success_count, site.job(uid).error_count, site.job(child).success_count
    assert counts == (has_succeeded, not has_succeeded, has_succeeded)
    results = decisive(site.records(uid), lambda row: Attempt(row.attempt, row.node_id, row.status, row.is_gap))
    assert [record.status for record in results] == [Status.SUCCESS if has_succeeded else Status.FAILED]


@pytest.mark.parametrize("change", ["disable", "clear history"])
def test_a_late_result_counts_after_a_change_of_the_job(change):
    site = Site()
    uid = lose(site)
    site.run(LASTS - START_BY_S)
    if change == "disable":
        site.edit(uid, disabled=True)
    else:
        site.do(commands.ClearHistory("job"))
    site.heal()
    assert (statuses(site, uid), site.job(uid).success_count, site.job(uid).error_count) == ([Status.SUCCESS], 1, 0)


def fail_while_lost(site, **more):
    """Lose a run of a job with one retry and a child, and let its process fail a few seconds before now."""
    put(site.world, "job", "@manually")
    put(site.world, "child", "@manually", tags={"at": "0"}, parent_jobs=("job",))
    site.fails = lambda _host: True
    uid = lose(site, retries=1, **more)
    site.run(LASTS - START_BY_S)
    return uid


@pytest.mark.parametrize(
    ("more", "fails_again"),
    [
        ({}, False),
        ({}, True),
        ({"tags": {"role": "worker:1"}, "retry_on": "other"}, False),
        ({"max_parallel": 1}, False),
    ],
    ids=["success", "failure", "other machine", "rollout"],
)
def test_a_failure_that_arrives_after_the_loss_is_retried(more, fails_again):
    site = Site(workers=2 if "retry_on" in more else 1)
    uid = fail_while_lost(site, **more)
    child = led(site.world).agent.state.uids["child"]
    site.fails = lambda _host: fails_again
    site.heal(10)
    assert statuses(site, uid) == [Status.FAILED, Status.FAILED if fails_again else Status.SUCCESS]
    counts = site.job(uid).success_count, site.job(uid).error_count, site.job(child).success_count
    assert counts == (not fails_again, fails_again, not fails_again)
    assert events(site) == ["failure", "failure" if fails_again else "recovery"]


def test_the_retry_of_a_late_failure_waits_for_the_next_holder_of_its_lock():
    site = Site()
    uid = fail_while_lost(site, lock="db")
    site.fails, site.lasts = lambda _host: False, 20
    put(site.world, "other", "@manually", tags={"at": "0"}, lock="db")
    site.do(commands.RunJob("other"))
    site.lasts = 1
    site.heal(30)
    _, other, retry, _ = site.starts
    assert (retry.at >= other.at + 20, statuses(site, uid)) == (True, [Status.FAILED, Status.SUCCESS])


def test_the_retry_of_a_late_failure_outlasts_the_report_of_another_lost_run():
    site = Site()
    site.lasts = 2 * LASTS
    put(site.world, "other", "@manually", tags=WORKERS, lock="db")
    site.do(commands.RunJob("other"))
    uid = fail_while_lost(site)
    site.fails = lambda _host: False
    site.world.hold = lambda _source, _target, message: isinstance(message, messages.StartedReport)
    site.heal(2)
    site.world.hold = None
    site.run(10)
    assert statuses(site, uid) == [Status.FAILED, Status.SUCCESS]


def test_a_late_failure_that_is_older_than_the_start_deadline_is_not_retried():
    site = Site()
    uid = fail_while_lost(site, start_deadline_us=5 * SECOND_US)
    site.heal(10)
    assert (statuses(site, uid), site.job(uid).error_count) == ([Status.FAILED], 1)
