"""The options of a standalone job: what its machine applies alone, and what follows once the leader has the results."""

from __future__ import annotations

from typing import Any

import pytest

from meshcron.core.schedule.calendars import calendar_body
from meshcron.domain import commands
from meshcron.domain.constants import INDEFINITE_US, SECOND_US
from meshcron.domain.model import Resource, Status
from meshcron.domain.notices import NotifyRule
from meshcron.domain.pauses import Paused
from meshcron.domain.reasons import MISSED, OVERLAP
from meshcron.errors import NotFound
from tests.simulation.scenes import led, put
from tests.simulation.standalone_scenes import Site, every, is_gapless

pytestmark = pytest.mark.usefixtures("prompt_recoveries")

SCOPES = pytest.mark.parametrize("scope", ["job", "cluster", "tag", "machine"])


def pause(site: Site, uid: int, scope: str, until: int | None) -> None:
    """Pause until a second, for ever (0), or resume (None)."""
    until_us = (until or 0) * SECOND_US
    if scope == "job":
        site.edit(uid, paused_until=0 if until is None else until_us or INDEFINITE_US)
    elif scope == "machine":
        paused = Paused(since_wall_us=site.world.true_wall_us, until_wall_us=until_us, by="anna")
        assert site.pause_locally("job", None if until is None else paused) == ("job",)
    else:
        site.do(commands.SetPaused(until is not None, until_wall_us=until_us, tag="role=worker" * (scope == "tag")))


# Pauses, blackouts and calendars


@SCOPES
def test_a_pause_of_a_standalone_job_expires_while_its_machine_is_cut_off(scope: str) -> None:
    """A standalone job is paused for 20 ticks, and its machine is then cut off and rebooted. The job resumes on time.
    The paused ticks are not caught up, and share one `skipped` record."""
    site = Site()
    uid = site.add(catch_up="all")
    last = site.run_to(0.2, of=2)
    pause(site, uid, scope, last + 21)
    site.cut_off(3)
    site.power_cycle(2)
    site.run(20)
    assert [tick for tick in site.ticks(uid) if tick > last] == list(range(last + 21, last + 26))
    site.heal()
    site.finish(uid)
    assert [("paused until" in reason, count) for reason, count in site.skips(uid)] == [(True, 20)]
    site.check_complete(uid)


@SCOPES
def test_a_pause_skips_ticks_until_the_resume_without_a_notification(scope: str) -> None:
    site = Site()
    site.add_receiver()
    uid = site.add(catch_up="all")
    last = site.run_to(0.2, of=2)
    pause(site, uid, scope, 0)
    site.run(5)
    pause(site, uid, scope, None)
    site.run(3)
    assert [tick - last for tick in site.ticks(uid) if tick > last] == [6, 7, 8]
    site.finish(uid)
    assert [count for _, count in site.skips(uid)] == [5]
    assert site.notices() == []
    site.check_complete(uid)


@pytest.mark.parametrize("scope", ["job", "cluster", "tag"])
def test_pause_reaches_a_machine_only_when_it_is_back(scope: str) -> None:
    site = Site()
    uid = site.add()
    site.cut_off(3)
    pause(site, uid, scope, 0)
    site.run(5)
    assert site.ticks(uid)[-1] > site.now - 1.1
    site.heal(4)
    count = len(site.starts)
    site.run(3)
    assert len(site.starts) == count
    site.check_counted(uid)


@pytest.mark.parametrize("scope", ["job", "cluster", "tag"])
def test_a_machine_that_was_off_during_a_pause_does_not_catch_up_the_paused_tick(scope: str) -> None:
    """A standalone job is paused, and its machine is shut down. A tick passes, the pause is lifted, and the machine
    boots. The tick is recorded as paused, and does not run."""
    site = Site()
    uid = site.add(schedule=every(60))
    pause(site, uid, scope, 0)
    site.worker.crash()
    site.run_to(15, of=60)
    pause(site, uid, scope, None)
    site.run(2)
    site.worker.start()
    site.run(10)
    assert site.starts == []
    assert [("paused" in reason, count) for reason, count in site.skips(uid)] == [(True, 1)]


def test_edit_during_a_pause_of_the_cluster_records_no_tick_twice() -> None:
    site = Site()
    uid = site.add()
    site.run_to(1.2)
    pause(site, uid, "cluster", 0)
    site.run_to(2.1)
    site.edit(uid, command="changed")
    pause(site, uid, "cluster", None)
    site.run(2)
    assert {one.agent for one in site.records(uid)} == {"host1"}


def test_pausing_a_tag_does_not_affect_other_machines() -> None:
    site = Site()
    uid = site.add(tags=None)
    last = site.run_to(0.2)
    pause(site, uid, "tag", 0)
    site.run(4)
    assert (site.ticks(uid, site.worker)[-1], site.ticks(uid, site.voter)[-1]) == (last, last + 4)


def test_local_pause_needs_no_cluster_and_is_reported_later() -> None:
    site = Site()
    one, other = site.add("one"), site.add("other")
    site.cut_off()
    last, paused = site.run_to(0.2), Paused(by="anna")
    assert isinstance(site.pause_locally("unknown", paused), NotFound)
    assert site.pause_locally("", paused) == ("one", "other")
    site.run(2)
    assert site.pause_locally("other", None) == ("other",)
    site.heal(4)
    assert (site.ticks(one)[-1], site.ticks(other)[-1]) == (last, last + 6)
    holders = led(site.world).agent.state.holders
    assert [holder.paused for uid in (one, other) for holder in holders.of(uid)] == [paused, None]
    assert [job.suppressed for job in site.worker.agent.standalone.jobs()] == ["paused by anna", ""]


def test_a_blackout_applies_while_the_machine_is_cut_off() -> None:
    site = Site()
    uid = site.add(schedule=every(20), blackout=("08:01-08:02",), timezone="UTC")
    site.cut_off()
    minute = site.run_to(61, of=60)
    assert [tick - minute for tick in site.ticks(uid) if tick >= minute] == [60]
    site.heal()
    assert site.skips(uid) == [("blackout 08:01-08:02", 3)]


def test_a_calendar_and_its_changes_reach_the_holder_of_a_standalone_job() -> None:
    def calendar(text: str) -> None:
        site.do(commands.PutResource(Resource("calendar", "closed", calendar_body(text))))

    site = Site()
    calendar("2027-01-15 Inventory")
    uid = site.add(skip=("closed",), timezone="UTC")
    site.cut_off(5)
    site.heal(3)
    assert site.starts == []
    calendar("2027-01-16")
    site.run(2)
    site.finish(uid)
    assert [reason for reason, _ in site.skips(uid)] == ["calendar closed: Inventory"]
    site.check_complete(uid)


# Missed ticks, overlap and slots


@pytest.mark.parametrize("is_cut_off", [False, True])
@pytest.mark.parametrize(("catch_up", "caught_up"), [("skip", []), ("latest", [90]), ("all", [30, 60, 90])])
def test_missed_ticks_follow_the_catch_up_policy_after_a_power_cut(
    catch_up: str, caught_up: list[int], is_cut_off: bool
) -> None:
    """With `concurrency: forbid`, the catch-up runs start one after the other."""
    site = Site()
    site.lasts = 1
    uid = site.add(schedule=every(30), catch_up=catch_up, concurrency="forbid")
    first = site.run_to(3, of=30)
    if is_cut_off:
        site.cut_off()
    site.power_cycle(99)
    site.run(20)
    assert [tick - first for tick in site.ticks(uid)] == [0, *caught_up, 120]
    site.heal()
    assert sum(one.trigger == "catch_up" for one in site.records(uid)) == len(caught_up)
    site.check_complete(uid, 30)


def test_concurrency_forbid_applies_to_each_machine_of_a_standalone_job_separately() -> None:
    site = Site()
    site.lasts = 2.5
    uid = site.add(tags=None, concurrency="forbid")
    site.run(4)
    site.cut_off(4)
    site.heal()
    site.finish(uid)
    assert is_gapless(site.ticks(uid, site.worker), 3)
    assert site.ticks(uid, site.worker) == site.ticks(uid, site.voter)
    assert {reason for reason, _ in site.skips(uid)} == {OVERLAP}
    site.check_complete(uid)


@pytest.mark.parametrize(("catch_up", "started"), [("latest", [20]), ("skip", [])])
def test_the_catch_up_policy_applies_to_ticks_that_found_no_free_slot(catch_up: str, started: list[int]) -> None:
    site = Site()
    site.worker.slots = 1
    site.power_cycle(0)
    first = site.run_to(1, of=60) + 60
    site.run(first - 2 - site.now)
    site.lasts = 33
    site.add("long", every(60))
    uid = site.add(schedule="10,20 * * * * *", catch_up=catch_up)
    site.cut_off(30)
    assert site.ticks(uid) == []
    site.lasts = 1
    site.run(6)
    assert [tick - first for tick in site.ticks(uid)] == started
    site.heal()
    assert [count for _, count in site.skips(uid)] == [2 - len(started)]


@pytest.mark.parametrize("fault", ["cut off", "off", "past"])
def test_one_time_job_runs_once(fault: str) -> None:
    site = Site()
    tick = site.run_to(0, of=60) + (-30 if fault == "past" else 10)
    uid = site.add(schedule=f"@at 2027-01-15T08:0{tick // 60 % 60}:{tick % 60}Z")
    site.cut_off(1)
    site.power_cycle(30 if fault == "off" else 0)
    site.run(15)
    site.power_cycle(0)
    site.heal(12)
    site.edit(uid, command="changed")
    site.run(2)
    assert site.ticks(uid) == [tick]
    assert site.job(uid).next_wall_us == 0
    site.check_complete(uid)


def test_a_job_expires_even_while_its_machine_is_cut_off() -> None:
    site = Site()
    last = site.run_to(0.5) + 5
    uid = site.add(expires_at_wall_us=last * SECOND_US)
    site.cut_off(10)
    assert site.ticks(uid) == list(range(last - 4, last + 1))


# Timeout and kill


def test_timeout_applies_without_the_cluster_and_after_a_restart() -> None:
    site = Site()
    site.lasts = 100
    uid = site.add(schedule=every(30), timeout_us=3 * SECOND_US)
    site.cut_off()
    site.run_to(1, of=30)
    site.worker.crash()
    site.worker.start()
    site.run(4)
    assert not site.worker.processes
    site.heal()
    assert [one.status for one in site.records(uid)] == [Status.TIMEOUT]


@pytest.mark.parametrize("offline_s", [0, 3, 10])
def test_a_killed_standalone_run_ends_and_is_not_retried(offline_s: int) -> None:
    site = Site()
    site.lasts = 100
    uid = site.add(schedule=every(30), retries=1)
    site.run_to(1, of=30)
    if offline_s:
        site.cut_off()
    site.do(commands.StopRun(site.records(uid)[0].run_id))
    site.run(offline_s)
    site.heal()
    assert not site.worker.processes
    assert [one.status for one in site.records(uid)] == [Status.KILLED]
    assert len(site.starts) == 1


# What follows from results


def test_only_the_newest_standalone_run_that_failed_during_a_partition_is_retried() -> None:
    site = Site()
    site.fails = lambda _host: True
    uid = site.add(schedule=every(60), retries=1)
    site.cut_off()
    first = site.run_to(130, of=60)
    site.fails = lambda _host: False
    site.heal()
    assert [(one.tick - first, one.attempt) for one in site.starts] == [(0, 1), (60, 1), (120, 1), (120, 2)]
    assert (site.job(uid).success_count, site.job(uid).error_count) == (1, 2)


def reported_late(parent_s: int, child_s: int, *, fails: bool = False, **more: Any) -> tuple[Site, int]:
    """Make a machine report two runs, the newer one 20 s late. `parent_s` and `child_s` are start deadlines. Returns
    the site and the child job's uid."""
    site = Site()
    site.add_receiver()
    site.fails = lambda host: fails and host is site.worker
    uid = site.add(schedule=every(60), start_deadline_us=parent_s * SECOND_US, notify=NotifyRule(to=()))
    more |= {"parent_jobs": ("job",), "tags": {"at": "0"}, "start_deadline_us": child_s * SECOND_US}
    child = put(site.world, "child", "@manually", **more)
    site.cut_off()
    site.run_to(80, of=60)
    site.heal(10)
    assert len(site.ticks(uid)) == 2
    return site, child


@pytest.mark.parametrize(("parent_s", "child_s"), [(3600, 3600), (10, 3600), (3600, 10)])
def test_a_late_parent_result_starts_the_child_job_within_the_start_deadline_of_either_job(
    parent_s: int, child_s: int
) -> None:
    site, child = reported_late(parent_s, child_s)
    assert ([one.status for one in site.records(child)], site.notices()) == ([Status.SUCCESS], [])


def test_a_child_job_is_missed_if_the_result_of_its_parent_arrives_after_the_start_deadline() -> None:
    site, child = reported_late(10, 15)
    assert site.skips(child) == [(f"{MISSED}; job was reported too late; start_deadline is 15 s", 1)]
    assert (site.ticks(child), site.notices()) == ([], [("missed", "")])
    site.run_to(1, of=60)
    assert len(site.ticks(child)) == 1


def test_a_paused_child_job_waits_for_its_pause_to_end_even_if_the_parent_result_is_late() -> None:
    site, child = reported_late(10, 15, paused_until=INDEFINITE_US)
    assert ([one.reason for one in site.records(child)], site.notices()) == (["waiting for the end of a pause"], [])


@pytest.mark.parametrize(("when", "record"), [("success", "parent failed: job"), ("failure", ""), ("always", "")])
def test_the_when_option_decides_if_a_child_job_runs_after_its_parent_reports_a_failure_late(
    when: str, record: str
) -> None:
    site, child = reported_late(10, 3600, fails=True, when=when)
    assert ([one.reason for one in site.records(child)], len(site.ticks(child))) == ([record], int(not record))


def test_old_failures_reported_late_do_not_trigger_pause_after() -> None:
    site = Site()
    site.fails = lambda _host: True
    uid = site.add(schedule=every(60), pause_after=2)
    site.cut_off()
    site.run_to(130, of=60)
    site.heal()
    assert (len(site.starts), site.job(uid).job.paused_until) == (3, 0)
    site.run_to(61, of=60)
    assert (len(site.starts), site.job(uid).job.paused_until) == (4, INDEFINITE_US)


# Silence


def silent_site(**more: Any) -> tuple[Site, int]:
    site = Site()
    site.add_receiver()
    uid = site.add(schedule=every(5), start_deadline_us=10 * SECOND_US, **more)
    site.run_to(1, of=5)
    return site, uid


def test_a_holder_that_stops_reporting_causes_one_alert_and_later_a_recovery_notice() -> None:
    site, uid = silent_site()
    site.cut_off(100)
    site.power_cycle(1, site.voter)
    site.run(45)
    assert site.notices() == [("missed", "host1")]
    assert site.world.notified[0].notices[0].reason == "no report from host1; it may have run"
    site.heal(20)
    assert site.notices() == [("missed", "host1"), ("recovery", "host1")]
    site.finish(uid)
    site.check_complete(uid, 5)


@SCOPES
def test_no_alert_is_sent_if_the_machine_of_a_paused_standalone_job_stops_reporting(scope: str) -> None:
    site, uid = silent_site()
    pause(site, uid, scope, 0)
    site.worker.crash()
    site.run(50)
    assert site.notices() == []


def test_a_standalone_run_that_takes_too_long_causes_only_an_overdue_notification() -> None:
    site, _ = silent_site(concurrency="forbid")
    site.lasts = 100
    site.run(50)
    assert [notice.status for message in site.world.notified for notice in message.notices] == ["overdue"]


def test_machine_that_was_off_reports_what_it_has_missed() -> None:
    site, uid = silent_site(catch_up="skip")
    site.power_cycle(50)
    site.run(5)
    site.finish(uid)
    assert site.skips(uid) == [(MISSED, 8)]
    site.check_complete(uid, 5)


@pytest.mark.parametrize("second", [3, 15])
def test_a_holder_that_returns_within_the_start_deadline_causes_no_alert(second: int) -> None:
    """The machine of a standalone job is off for two ticks, and returns in time to catch up the second. The first tick
    is skipped, but no alert is sent, because the second run replaces it."""
    site = Site()
    site.add_receiver()
    uid = site.add(schedule=every(20))
    site.run_to(10, of=20)
    site.power_cycle(30 + second)
    site.run(4)
    assert site.skips(uid) == [("missed: a later tick makes up for it", 1)]
    assert site.notices() == []
