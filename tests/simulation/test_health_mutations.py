"""Tests that the checks of invariants 39 and 40 fail when a rule is removed from the product."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from meshcron.core.catalog.children import Children
from meshcron.core.catalog.health.alerts import OverdueAlerts
from meshcron.core.catalog.health.records import HealthRecords
from meshcron.core.catalog.notify.notifications import Notifications
from meshcron.core.catalog.notify.run_results import RunTracker
from meshcron.core.leader.scheduling.hung_runs import HungRuns
from meshcron.core.leader.scheduling.overdue import OverdueWatch
from meshcron.core.leader.scheduling.scheduler import Scheduler
from meshcron.domain.constants import SECOND_US
from meshcron.service.health.holds import Holds
from tests.simulation.health_scenes import home_with, status
from tests.simulation.health_seeds import OPTIONAL
from tests.simulation.mutations import Mutation, failure_message, mutate
from tests.simulation.real_work import ALWAYS
from tests.simulation.scenes import led


def ticks_disappear():
    """Return the home after its job has succeeded once, and a bug has then dropped each tick without a record."""
    with home_with(tags={"at": "server"}) as home, pytest.MonkeyPatch.context() as patch:
        home.run_for(8)
        old = "    if tick <= (until_us := self._state.unknown_until_us(state.uid)):\n"
        seat = "state.uid, state.revision, state.epoch, tick, self.rules.next_tick(state, tick)"
        mutate(patch, Scheduler, "_decide_tick", old, f"    return [entries.Reseat((({seat}),))]\n{old}")
        home.run_for(60)
    return home


def test_a_job_whose_ticks_disappear_is_overdue():
    """An injected bug drops each tick without leaving a record. The job still becomes overdue, and a `missed`
    notification is sent."""
    home = ticks_disappear()
    assert [one.status for one in led(home.world).disk.executions.values()] == ["success"]
    assert (status(home), home.verdicts.events("ops", "backup")) == ("overdue", ["missed"])
    assert home.world.happened["must have heard of overdue"]


def a_machine_fails_and_sleeps():
    with home_with(start_deadline_us=45 * SECOND_US) as home:
        home.modes["backup", "nas"] = "fails"
        home.run_for(10)
        home.leave("nas", "suspends", 40)
        home.run_for(30)


def a_run_hangs():
    with home_with(tags={"at": "server"}, concurrency="forbid") as home:
        home.modes["backup", "server"] = "hangs"
        home.run_for(50)


def a_machine_sleeps(**options):
    with home_with(tags={"at": "nas"}, **options) as home:
        home.leave("nas", "suspends", 30)
        home.run_for(40)


def a_machine_returns_within_the_deadline():
    a_machine_sleeps(start_deadline_us=45 * SECOND_US)


def a_machine_returns_within_overdue_after():
    a_machine_sleeps(overdue_after_us=60 * SECOND_US)


def add_child(home, **scan):
    """Give `backup` a child, whose other parent runs a third as often."""
    backup = home.works["backup"].job
    home.add(replace(backup, name="scan", schedule="*/30 * * * * *", **scan))
    home.add(replace(backup, name="upload", schedule="@manually", parent_jobs=("backup", "scan")))
    home.run_for(20)
    assert home.status("upload").status == "ok"


def a_parent_is_disabled():
    with home_with(is_alone=True) as home:
        add_child(home)
        home.operator.disable(home.works["scan"], 1000)
        home.run_for(90)


def a_parent_expires():
    with home_with(is_alone=True) as home:
        add_child(home)
        home.operator.expire(home.works["scan"])
        home.run_for(90)


def a_parent_is_not_needed():
    with home_with(is_alone=True) as home:
        add_child(home, **OPTIONAL)
        home.modes["scan", "server"] = "refuses"
        home.run_for(35)


def a_parent_is_paused():
    with home_with(is_alone=True) as home:
        add_child(home)
        home.operator.pause(home.works["scan"], 1000)
        home.run_for(2)


def one_run_hangs():
    with home_with(is_alone=True) as home:
        home.modes["backup", "server"] = "hangs once"
        home.run_for(60)


def a_hung_job_is_paused_between_its_times():
    with home_with(is_alone=True, concurrency="forbid") as home:
        home.modes["backup", "server"] = "hangs"
        home.operator.pause_briefly(home.works["backup"], 1000)
        home.run_for(60)


def long_runs_alternate_with_short_ones():
    with home_with(is_alone=True) as home:
        for mode in ("long once", "longer once"):
            home.modes["backup", "server"] = mode
            home.run_for(60)


def nobody_acknowledges():
    with home_with(is_alone=True, concurrency="forbid") as home:
        home.modes["backup", "server"] = "hangs"
        home.run_for(85)


def the_next_run_hangs_too():
    with home_with(is_alone=True, concurrency="forbid") as home:
        home.modes["backup", "server"] = "hangs"
        home.run_for(50)
        home.operator.acknowledge(home.works["backup"])
        home.run_for(40)
        home.operator.kill(home.works["backup"])
        home.run_for(50)


def the_only_machine_sleeps():
    with home_with(is_alone=True, schedule="*/20 * * * * *", start_deadline_us=30 * SECOND_US) as home:
        home.run_for(10)
        home.modes["backup", "server"] = "slow"
        home.leave("server", "suspends", 90)
        home.run_for(110)


def a_machine_is_paused():
    with home_with(tags={"at": "nas"}) as home:
        home.run_for(10)
        home.operator.pause_machine("nas", 1000)
        home.run_for(2)


def a_blackout_covers_every_time():
    with home_with(is_alone=True, blackout=(ALWAYS,)) as home:
        home.run_for(5)


def the_run_after_a_failure_is_killed():
    with home_with(is_alone=True) as home:
        for mode in ("fails", "hangs"):
            home.modes["backup", "server"] = mode
            home.run_for(10)
        home.operator.kill(home.works["backup"])
        home.run_for(5)


MUTATIONS = (
    Mutation(
        "a job without a success becomes overdue",
        OverdueWatch,
        "decide",
        "if cluster_us < self._led_cluster_us + HEARING_US:",
        "if True:",
        ticks_disappear,
        "^39: backup is overdue on server .* its status is ok",
    ),
    Mutation(
        "receivers hear of an overdue job",
        Notifications,
        "notify_job_overdue",
        'if "missed" in subscription.on:',
        "if False:",
        a_run_hangs,
        "^39: backup is overdue on server .* has not heard",
    ),
    Mutation(
        "no success is reported while a machine fails",
        RunTracker,
        "with_health",
        "replace(result, is_withheld=True)",
        "result",
        a_machine_fails_and_sleeps,
        "^39: backup is failing on nas .* (has not heard of that since the last recovery|got)",
    ),
    Mutation(
        "a wait for a sleeping machine is no warning",
        Holds,
        "_wait_for",
        "set(machines) - self._asleep",
        "set(machines)",
        a_machine_returns_within_the_deadline,
        "^40: backup is healthy .* its status is waiting",
    ),
    Mutation(
        "overdue_after silences missed runs",
        Notifications,
        "_after_problem",
        " and not has_age_limit(job.job)",
        "",
        a_machine_returns_within_overdue_after,
        "^40: backup is healthy .* got missed",
    ),
    Mutation(
        "a round without a disabled parent counts",
        Children,
        "_count_lost_round",
        "loses_round(self._state, child, parent, at_us)",
        "False",
        a_parent_is_disabled,
        "^39: upload is overdue .* its status is ok",
    ),
    Mutation(
        "a round without an expired parent counts",
        Children,
        "_count_lost_round",
        "loses_round(self._state, child, parent, at_us)",
        "False",
        a_parent_expires,
        "^39: upload is overdue .* its status is ok",
    ),
    Mutation(
        "a parent that is not needed skips its child",
        Children,
        "_is_unneeded_parent",
        "reason_of(ended.final.reason) is Reason.NOT_NEEDED",
        "False",
        a_parent_is_not_needed,
        "^39: upload is skipped .* its status is ok",
    ),
    Mutation(
        "a paused parent pauses its child",
        Holds,
        "of",
        "if job.parent_jobs and",
        "if False and",
        a_parent_is_paused,
        "^39: upload is paused .* its status is ok",
    ),
    Mutation(
        "an open run is judged by itself",
        HungRuns,
        "_judged",
        "health.hung_id in self._state.open",
        "True",
        one_run_hangs,
        "^39: backup is hung .* its status is running",
    ),
    Mutation(
        "the grace period follows the longest success",
        HealthRecords,
        "_after_success",
        "outcomes.with_duration(health, max(0, took_us - self._health.run(final.id).slept_us), self._now)",
        "replace(health, took_us=took_us)",
        long_runs_alternate_with_short_ones,
        "^40: backup is healthy .* its status is overdue",
    ),
    Mutation(
        "an overdue alert is repeated",
        OverdueWatch,
        "_reminder_due",
        "is_alert_acknowledged(job, health)",
        "True",
        nobody_acknowledges,
        "^39: backup is overdue .* has not been reminded",
    ),
    Mutation(
        "an overdue alert is repeated at most daily",
        OverdueWatch,
        "_reminder_due",
        "REMIND_US",
        "REMIND_US // 5",
        nobody_acknowledges,
        "^40: backup is reported as overdue .* and also at",
    ),
    Mutation(
        "an acknowledgment ends with the run in the way",
        OverdueAlerts,
        "_overdue_records",
        "execution.is_backfill",
        "True",
        the_next_run_hangs_too,
        "^39: backup is (overdue|hung) .* its status is acknowledged",
    ),
    Mutation(
        "a leader that was suspended waits like a new one",
        OverdueWatch,
        "notice_absence",
        "gap_us <= SETTLE_US",
        "True",
        the_only_machine_sleeps,
        "^40: backup is healthy .* its status is overdue",
    ),
    Mutation(
        "a job whose machines are paused is paused",
        Holds,
        "of",
        ", *self._of_pauses(job)",
        "",
        a_machine_is_paused,
        "^39: backup is paused .* its status is ok",
    ),
    Mutation(
        "a job that is always in a blackout is unrunnable",
        Holds,
        "of",
        "if job.blackout and",
        "if False and",
        a_blackout_covers_every_time,
        "^39: backup is unrunnable .* its status is new",
    ),
    Mutation(
        "a pause does not restart the count of an open run",
        HungRuns,
        "next",
        "began_us, TIMES_MAX",
        "max(began_us, health.since_wall_us), TIMES_MAX",
        a_hung_job_is_paused_between_its_times,
        "^39: backup is (overdue|hung) .* its status is running",
    ),
    Mutation(
        "a killed run clears no failure",
        HealthRecords,
        "_without_replaced",
        "final.status is Status.KILLED",
        "False",
        the_run_after_a_failure_is_killed,
        "^39: backup is failing .* its status is killed",
    ),
)


@pytest.mark.slow
@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda one: one.rule.replace(" ", "_"))
def test_the_simulation_detects_each_bug_that_is_injected_into_the_job_status_code(mutation, monkeypatch):
    mutation.scenario()
    mutate(monkeypatch, mutation.where, mutation.method, mutation.old, mutation.new)
    assert re.search(mutation.breaks, failure_message(mutation.scenario)), mutation.rule
