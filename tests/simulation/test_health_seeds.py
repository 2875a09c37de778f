"""Tests that the seeds of health_seeds.py satisfy invariants 39 and 40, and that the checks fail when a rule is removed
from the product."""

from __future__ import annotations

import re
from collections import Counter
from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from meshcron.core.catalog.notify.notifications import Notifications
from meshcron.core.catalog.notify.run_results import RunTracker
from meshcron.core.leader.scheduling.overdue import OverdueWatch
from meshcron.core.leader.scheduling.scheduler import Scheduler
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job
from meshcron.service.health.status import Statuses
from tests.simulation.cluster_seeds import FIRST, LONG_TIMES_US, SEEDS
from tests.simulation.health_seeds import Home, run_health_seed, short_times, status_of, with_health
from tests.simulation.mutations import Mutation, failure_message, mutate
from tests.simulation.replay import replayed
from tests.simulation.scenes import led

CONTAINED = (
    *("hung run", "pruned by age", "retry given up", "child of two parents", "standalone run", "machine removed"),
    *("machine suspends", "machine shuts down", "machine travels", "machine loses power", "job paused", "job disabled"),
    *("must be failing", "must be overdue", "must be too old", "must be missed"),
    *("must have heard of failing", "must have heard of overdue", "must have heard of too old"),
    *("must be green", "must be green again", "must be green while asleep", "must have heard of the recovery"),
)
"""The situations and the expected statuses that the seeds must cover."""

BACKUP = Job(name="backup", schedule="*/10 * * * * *", command="work", start_deadline_us=8 * SECOND_US)


@pytest.mark.parametrize("seed", with_health(range(FIRST, FIRST + SEEDS)))
def test_job_status_and_alerts_match_what_really_ran(seed):
    with replayed(seed, f"scripts/seeds 1 {seed}"):
        run_health_seed(seed)


@pytest.mark.named
def test_the_random_simulations_of_job_status_cover_every_required_situation():
    """`CONTAINED` lists the situations that must be tested, such as a hung run or a removed machine. Each must occur in
    at least one simulation."""
    happened = Counter()
    # Every second seed runs on etcd.
    for at, seed in enumerate(with_health(range(400))):
        with replayed(seed, f"scripts/seeds {'--ledger etcd ' * (at % 2)}1 {seed}"):
            happened += run_health_seed(seed, on_etcd=at % 2 == 1).happened
        if all(happened[what] for what in CONTAINED):
            break
    assert [what for what in CONTAINED if not happened[what]] == []


@contextmanager
def home_with(**options):
    """Yield a Home with one server and one job, seven seconds before a tick. It checks the invariants while it runs."""
    with short_times(0):
        home = Home(0, servers=1)
        home.add(replace(BACKUP, **options))
        yield home


def status(home):
    leader = led(home.world)
    return status_of(leader)(leader.agent.state.named("backup")).status


# Scenarios that the seeds have found


def test_a_job_is_reported_as_failed_if_a_run_fails_and_its_retry_is_lost(monkeypatch):
    """A run fails, and its machine then sleeps for so long that the retry is recorded as `lost`. The job's status must
    be `failed`, and a failure notification is sent."""
    monkeypatch.setitem(LONG_TIMES_US, "meshcron.core.leader.losses.SLEEP_MAX_US", 200 * SECOND_US)
    # This `overdue_after` would tolerate a missed run.
    options = {"retries": 1, "retry_delay_us": 6 * SECOND_US, "overdue_after_us": 500 * SECOND_US}
    with home_with(schedule="*/20 * * * * *", tags={"at": "nas"}, **options) as home:
        home.modes["backup", "nas"] = "fails"
        home.run_for(12)
        home.leave("nas", "suspends", 100)
        home.run_for(30)
        assert (status(home), home.verdicts.events("failures", "backup")) == ("failed", ["failure"])


def test_a_run_whose_machine_left_with_the_order_is_reported_as_missed_on_its_return():
    """Another machine has done a later run by then, but nobody has been told of this one."""
    with home_with(tags={"sleeps": "yes:1"}, catch_up="all", schedule="*/20 * * * * *") as home:
        home.run_for(19 - int(home.now) % 20)
        (armed,) = led(home.world).agent.state.open.values()
        home.leave(armed.agent, "suspends", 30)
        home.run_for(28)
        assert (status(home), home.verdicts.events("ops", "backup")) == ("ok", [])
        home.run_for(10)
        assert (status(home), home.verdicts.events("ops", "backup")) == ("missed", ["missed"])
        home.run_for(10)
        assert status(home) == "ok"


def test_an_overdue_job_recovers_only_when_its_first_run_has_succeeded_everywhere():
    with home_with(schedule="0 * * * * *", overdue_after_us=30 * SECOND_US) as home:
        home.leave("laptop", "suspends", 53)
        home.run_for(51)
        assert (status(home), home.verdicts.events("ops", "backup")) == ("overdue", ["missed"])
        home.run_for(6)
        assert (status(home), home.verdicts.events("ops", "backup")) == ("ok", ["missed", "recovery"])


@pytest.mark.parametrize(
    ("options", "seconds"),
    [
        ({"tags": {"at": "nas"}}, 15),  # its next run is due in two seconds
        ({"tags": {"at": "nas"}, "only_if": "check", "schedule": "*/30 * * * * *"}, 18),  # it follows the slow job
    ],
)
def test_a_job_gets_no_warning_while_its_machine_has_just_returned_and_is_about_to_catch_up(options, seconds):
    with home_with(start_deadline_us=45 * SECOND_US, **options) as home:
        home.add(replace(home.works["backup"].job, name="slow", schedule="*/20 * * * * *", only_if=""))
        home.modes["slow", "nas"] = "slow"
        home.leave("nas", "travels", seconds)
        home.run_for(26)
        assert home.world.happened["must be green"] >= 2 * 20


# Mutations


def ticks_disappear():
    """Return the home after its job has succeeded once, and a bug has then dropped each tick without a record."""
    with home_with(tags={"at": "server"}) as home, pytest.MonkeyPatch.context() as patch:
        home.run_for(8)
        old = "    until_us, index = self._state.recovered\n"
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
        "job_overdue",
        'if "missed" in one.on:',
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
        Statuses,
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
)


@pytest.mark.slow
@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda one: one.rule.replace(" ", "_"))
def test_the_simulation_detects_each_bug_that_is_injected_into_the_job_status_code(mutation, monkeypatch):
    mutation.scenario()
    mutate(monkeypatch, mutation.where, mutation.method, mutation.old, mutation.new)
    assert re.search(mutation.breaks, failure_message(mutation.scenario)), mutation.rule
