"""A pause, an edit or a retry that meets a run which is dispatched, delayed or running."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import INDEFINITE_US, SECOND_US
from meshcron.domain.model import Status
from meshcron.domain.reasons import NO_MATCH, OVERLAP, Reason, reason_of
from meshcron.formats import messages
from meshcron.service.health.status import Statuses
from meshcron.text.times import instant_text
from tests.simulation.scenes import START_BY_S, at_end, led
from tests.simulation.standalone_scenes import Site, every

pytestmark = pytest.mark.usefixtures("prompt_recoveries")


def dispatched() -> tuple[Site, int, int]:
    """A job for one worker, whose run was sent to `site.worker` (at=2). Returns its uid, and the run's time."""
    site = Site(workers=2)
    site.run_to(1, of=20)
    uid = site.add(schedule=every(20), standalone=False, tags={"role": "worker:1"}, lock="disk")
    tick = site.run_to(-1.5, of=20)
    assert [(record.agent, record.status) for record in site.records(uid)] == [(site.worker.name, Status.ARMED)]
    return site, uid, tick


@pytest.mark.parametrize("is_resumed", [False, True])
def test_a_run_moves_if_its_machine_is_paused_just_before_it(is_resumed):
    site, uid, tick = dispatched()
    site.do(commands.SetPaused(True, tag="at=2"))
    if is_resumed:
        site.do(commands.SetPaused(False, tag="at=2"))
    site.run(5)
    assert [(start.machine, round(start.at)) for start in site.starts] == [(site.workers[0].name, tick)]
    assert [(record.status, record.reason) for record in site.records(uid)] == [(Status.SUCCESS, "")]
    at_end(site.world)


@pytest.mark.parametrize("tags", [["role=worker"], ["at=1", "at=2"], ["at=2", ""]])
def test_a_dispatched_run_is_skipped_if_the_other_machines_are_paused_too(tags):
    site, uid, _ = dispatched()
    for tag in tags:
        site.do(commands.SetPaused(True, tag=tag))
    site.run(5)
    assert (site.starts, site.skips(uid)) == ([], [(f"{tags[-1]} is paused".removeprefix(" is "), 1)])


@pytest.mark.parametrize("change", [{"disabled": True}, {"paused_until": 1 << 60}])
def test_a_run_does_not_move_if_its_job_is_stopped_before_the_paused_machine_responds(change):
    site, uid, _ = dispatched()
    site.cut_off()
    site.do(commands.SetPaused(True, tag="at=2"))
    site.edit(uid, **change)
    site.heal(8)
    assert (site.starts, [record.status for record in site.records(uid)]) == ([], [Status.SKIPPED])


def dispatched_to_two(workers: int) -> tuple[Site, int, list[str], list[str]]:
    """A job for two workers, whose run was sent. Returns its uid, and the names of the chosen and the other workers."""
    site = Site(workers=workers)
    site.run_to(1, of=20)
    uid = site.add(schedule=every(20), standalone=False, tags={"role": "worker:2"})
    site.run_to(-2, of=20)
    chosen = sorted(record.agent for record in site.records(uid))
    return site, uid, chosen, sorted(worker.name for worker in site.workers if worker.name not in chosen)


def pause_machines(site: Site, names: list[str]) -> None:
    for name in names:
        site.world.ask(commands.SetPaused(True, tag=f"at={name.removeprefix('host')}"))


@pytest.mark.parametrize(("workers", "paused", "skipped"), [(3, 1, 0), (4, 2, 0), (3, 2, 1), (2, 1, 1)])
def test_a_run_for_two_machines_replaces_each_paused_one_with_a_machine_of_its_own(workers, paused, skipped):
    site, uid, chosen, others = dispatched_to_two(workers)
    pause_machines(site, chosen[:paused])
    site.run(5)
    assert sorted(start.machine for start in site.starts) == sorted(chosen[paused:] + others)
    assert sum(record.status is Status.SKIPPED for record in site.records(uid)) == skipped
    at_end(site.world)


@pytest.mark.parametrize("workers", [2, 3])
def test_a_run_that_is_handed_back_late_avoids_the_machine_that_has_finished_it(workers):
    site, uid, (finished, paused), others = dispatched_to_two(workers)
    site.world.hold = lambda source, _target, message: (
        source.name == paused and isinstance(message, messages.Result | messages.StopAck)
    )
    pause_machines(site, [paused])
    site.run(4)
    assert [record.agent for record in site.records(uid) if record.status is Status.SUCCESS] == [finished]
    site.world.hold = None
    site.world.release()
    site.run(3)
    assert [start.machine for start in site.starts] == [finished, *others]


@pytest.mark.parametrize(
    ("change", "is_only_run", "reason"),
    [
        ({"paused_until": INDEFINITE_US}, True, Reason.PAUSED),
        ({"paused_until": INDEFINITE_US}, False, Reason.PAUSED),
        ({"disabled": True}, True, Reason.STOPPED),
    ],
)
def test_a_cancelled_order_keeps_its_reason_if_its_machine_returns_after_the_loss(change, is_only_run, reason):
    site = Site()
    tick = site.run_to(1, of=20) + 19
    schedule = f"@at {instant_text(tick * SECOND_US)}" if is_only_run else every(20)
    uid = site.add(schedule=schedule, standalone=False)
    site.run_to(-1.5, of=20)
    site.worker.crash()
    site.edit(uid, **change)
    site.run(START_BY_S + 5)
    assert site.records(uid)[0].status is Status.LOST
    site.worker.start()
    site.run(5)
    state, record = site.voter.agent.state, site.records(uid)[0]
    assert (site.starts, record.status, reason_of(record.reason)) == ([], Status.SKIPPED, reason)
    status = Statuses(state, [], site.world.true_wall_us).of(state.jobs[uid])
    assert status.needs_attention == (is_only_run and reason is Reason.PAUSED)


def retry_at_the_next_run(lasts: float, **more: object) -> tuple[Site, int, int]:
    """The first run of a standalone job fails, and its retry is due before the leader knows that the next has begun."""
    site = Site()
    site.add_receiver()

    def fails(_host: object) -> bool:
        site.lasts = lasts if len(site.starts) == 1 else 0.01
        return not site.starts

    site.fails = fails
    site.run_to(1, of=20)
    uid = site.add(schedule=every(20), concurrency="forbid", retries=1, retry_delay_us=20 * SECOND_US, **more)
    return site, uid, site.run_to(38, of=20)


def test_the_retry_of_a_standalone_job_waits_for_a_run_that_has_just_started():
    site, uid, tick = retry_at_the_next_run(lasts=5)
    started = [(start.tick - tick, start.attempt, round(start.at - tick)) for start in site.starts]
    assert (started, site.skips(uid), site.notices()) == ([(0, 1, 0), (20, 1, 20), (0, 2, 25)], [], [])
    at_end(site.world)


def test_such_a_retry_is_given_up_at_the_start_deadline():
    site, uid, _ = retry_at_the_next_run(lasts=170, start_deadline_us=130 * SECOND_US)
    site.run(140)
    retries = [(record.status, record.reason) for record in site.records(uid) if record.attempt == 2]
    assert (retries, site.notices()[0]) == ([(Status.SKIPPED, OVERLAP)], ("failure", site.worker.name))


def leaving_during_a_run(**change: object) -> tuple[Site, int]:
    site = Site()
    site.add_receiver()
    site.lasts = 80
    uid = site.add(schedule=every(20), start_deadline_us=5 * SECOND_US)
    site.run_to(2, of=20)
    site.edit(uid, **change)
    site.run(70)
    return site, uid


@pytest.mark.parametrize("change", [{"tags": {"at": "9"}}, {"standalone": False}], ids=["tags", "not standalone"])
def test_no_report_is_expected_from_a_machine_that_only_finishes_its_last_run(change):
    site, uid = leaving_during_a_run(**change)
    [holder] = led(site.world).agent.state.holders.of(uid)
    reasons = {notice.reason for message in site.world.notified for notice in message.notices}
    reason = NO_MATCH if "tags" in change else f"still running on {site.worker.name}"
    assert (holder.stage, holder.due_wall_us, reasons) == ("leaving", 0, {reason})
    site.run(10)
    assert (site.holders(uid), site.records(uid)[0].status) == ([], Status.SUCCESS)


def test_jitter_that_is_added_while_a_machine_is_cut_off_repeats_no_run_and_causes_no_alert():
    site = Site()
    site.add_receiver()
    site.run_to(1, of=60)
    uid = site.add(schedule=every(60), start_deadline_us=5 * SECOND_US)
    tick = site.run_to(-1, of=60)
    site.cut_off()
    site.edit(uid, jitter=50 * SECOND_US)
    assert site.job(uid).next_wall_us > (tick + 3) * SECOND_US
    site.run(1.5)
    site.heal(58)
    assert (site.ticks(uid), site.notices()) == ([tick], [])


@pytest.mark.parametrize(("before", "after"), [(0, 50), (50, 0)], ids=["added", "removed"])
@pytest.mark.parametrize("change", [{"standalone": False}, {"tags": {"at": "0"}}], ids=["to the leader", "moved"])
def test_a_time_runs_once_if_one_edit_changes_the_jitter_and_who_starts_the_job(before, after, change):
    site = Site()
    site.run_to(55, of=60)
    uid = site.add(schedule=every(60), jitter=before * SECOND_US)
    site.run_to(1.5, of=60)
    assert len(site.starts) == (0 if before else 1)
    site.edit(uid, jitter=after * SECOND_US, **change)
    site.run(55)
    assert [record.status for record in site.records(uid) if record.status is not Status.ARMED] == [Status.SUCCESS]
