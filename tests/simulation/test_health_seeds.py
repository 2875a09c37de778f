"""Tests that the seeds of health_seeds.py satisfy invariants 39 and 40."""

from __future__ import annotations

from collections import Counter

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import SECOND_US
from tests.simulation.cluster_seeds import FIRST, LONG_TIMES_US, SEEDS
from tests.simulation.health_scenes import BACKUP, home_with, status
from tests.simulation.health_seeds import run_health_seed, with_health
from tests.simulation.replay import replayed
from tests.simulation.scenes import led

CONTAINED = (
    *("hung run", "pruned by age", "retry given up", "child of two parents", "standalone run", "machine removed"),
    *("machine suspends", "machine shuts down", "machine travels", "machine loses power", "job paused", "job disabled"),
    *("must be failing", "must be overdue", "must be too old", "must be missed"),
    *("must have heard of failing", "must have heard of overdue", "must have heard of too old"),
    *("machine paused", "job paused between its times", "parent expired", "only machine suspends", "process: killed"),
    *("failure acknowledged", "overdue job acknowledged", "alert repeated", "must be hung", "must have heard of hung"),
    *("must be paused", "must be unrunnable", "must be paused as a child", "must be skipped as a child"),
    *("must be overdue without a parent", "child of a frequent and a rare parent", "must be green during a long run"),
    *("must be green after a suspend of the only machine",),
    *("must be green", "must be green again", "must be green while asleep", "must have heard of the recovery"),
)
"""The situations and the expected statuses that the seeds must cover."""

ETCD_EVERY = 3
"""One seed in this many runs on etcd. It is coprime to `ALONE_EVERY` and `QUIET_EVERY`, so that each kind of home runs
on both ledgers."""


@pytest.mark.parametrize("seed", with_health(range(FIRST, FIRST + SEEDS)))
def test_job_status_and_alerts_match_what_really_ran(seed):
    with replayed(seed, f"scripts/seeds 1 {seed}"):
        run_health_seed(seed)


@pytest.mark.named
def test_the_random_simulations_of_job_status_cover_every_required_situation():
    """`CONTAINED` lists the situations that must be tested, such as a hung run or a removed machine. Each must occur in
    at least one simulation."""
    happened = Counter()
    for at, seed in enumerate(with_health(range(400))):
        on_etcd = at % ETCD_EVERY == 1
        with replayed(seed, f"scripts/seeds {'--ledger etcd ' * on_etcd}1 {seed}"):
            happened += run_health_seed(seed, on_etcd=on_etcd).happened
        if all(happened[what] for what in CONTAINED):
            break
    assert [what for what in CONTAINED if not happened[what]] == []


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


@pytest.mark.parametrize("standalone", [False, True])
def test_a_failure_is_reported_on_the_return_of_a_machine_that_left_with_the_order_of_its_retry(standalone):
    """The machine falls asleep a moment before the retry is due. For the leader, the retry may be running."""
    options = {"retries": 1, "retry_delay_us": 9 * SECOND_US, "overdue_after_us": 500 * SECOND_US}
    with home_with(schedule="0 * * * * *", tags={"at": "nas"}, standalone=standalone, **options) as home:
        home.modes["backup", "nas"] = "fails"
        home.run_for(56)
        home.leave("nas", "suspends", 35)
        home.run_for(34)
        assert [execution.attempt for execution in led(home.world).agent.state.open.values()] == [2]
        assert home.verdicts.events("failures", "backup") == []
        home.run_for(10)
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


def test_a_run_whose_machine_left_with_the_order_is_not_missed_if_the_latest_run_suffices():
    with home_with(tags={"sleeps": "yes:1"}, schedule="*/20 * * * * *") as home:
        home.run_for(19 - int(home.now) % 20)
        (armed,) = led(home.world).agent.state.open.values()
        home.leave(armed.agent, "suspends", 30)
        home.run_for(38)
        assert (status(home), home.verdicts.events("ops", "backup")) == ("ok", [])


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


@pytest.mark.parametrize("stop", ["disable", "expire"])
def test_a_child_is_overdue_if_a_parent_stops_while_its_run_hangs(stop):
    with home_with(is_alone=True) as home:
        home.add(replace(BACKUP, name="scan"))
        home.add(replace(BACKUP, name="upload", schedule="@manually", parent_jobs=("backup", "scan")))
        home.modes["scan", "server"] = "hangs"
        home.run_for(10)
        if stop == "disable":
            home.operator.disable(home.works["scan"], 1000)
        else:
            home.operator.expire(home.works["scan"])
        home.run_for(55)
        assert (home.status("upload").status, home.verdicts.events("ops", "upload")) == ("overdue", ["missed"])


@pytest.mark.parametrize("standalone", [False, True])
@pytest.mark.parametrize("seconds", [40, 50], ids=["just after a tick", "later"])
def test_the_only_machine_reports_no_missed_run_whenever_it_wakes_up(seconds, standalone):
    options = {"schedule": "*/20 * * * * *", "start_deadline_us": 15 * SECOND_US, "standalone": standalone}
    with home_with(is_alone=True, **options) as home:
        home.run_for(30)
        home.leave("server", "suspends", seconds + 20)
        home.run_for(seconds + 30)
        assert (status(home), home.verdicts.events("ops", "backup")) == ("ok", [])


def suspend_during_a_run(home, mode):
    """Suspend the server for 180 s, a few seconds after a run has started."""
    home.run_for(30)
    home.modes["backup", "server"] = mode
    while not home.works["backup"].on("server", ""):
        home.run_for(1)
    home.run_for(2)
    home.leave("server", "suspends", 180)
    home.run_for(180)


EXCLUSIVE = {"schedule": "*/30 * * * * *", "start_deadline_us": 30 * SECOND_US, "concurrency": "forbid"}


@pytest.mark.parametrize("standalone", [False, True])
def test_a_run_that_was_suspended_with_the_leader_gets_time_to_finish(standalone):
    with home_with(is_alone=True, standalone=standalone, **EXCLUSIVE) as home:
        suspend_during_a_run(home, "long once")
        home.run_for(60)
        assert (status(home), home.verdicts.events("ops", "backup")) == ("ok", [])


@pytest.mark.parametrize("awake", [[50], [20] * 6], ids=["one suspend", "many suspends"])
def test_a_run_that_hangs_is_overdue_although_the_leader_suspends(awake):
    with home_with(is_alone=True, **EXCLUSIVE) as home:
        suspend_during_a_run(home, "hangs")
        home.run_for(awake[0])
        for seconds in awake[1:]:
            home.leave("server", "suspends", 20)
            home.run_for(20 + seconds)
        assert status(home) == "overdue"


def test_a_suspend_of_the_leader_does_not_extend_an_age_limit():
    with home_with(is_alone=True, overdue_after_us=100 * SECOND_US, **EXCLUSIVE) as home:
        suspend_during_a_run(home, "long once")
        home.run_for(15)
        assert status(home) == "overdue"
