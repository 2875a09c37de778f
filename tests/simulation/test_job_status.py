"""The status of a job on several machines, and the notifications about it."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.domain.notices import SOMETIMES_OFFLINE, Receiver
from meshcron.runtime.notify.text import headline
from meshcron.service.health.status import Statuses
from tests.simulation.scenes import add_receiver, led, put, recover, run_now, standing
from tests.simulation.standalone_scenes import WORKERS, Site, every

pytestmark = pytest.mark.usefixtures("prompt_recoveries")

DEADLINE = {"start_deadline_us": 5 * SECOND_US}


@pytest.fixture
def site():
    """A server, and a laptop that may sleep."""
    site = Site()
    site.worker.crash()
    site.worker.facts = {SOMETIMES_OFFLINE: "true"}
    site.worker.start()
    site.add_receiver()
    add_receiver(site.world, "ping", Receiver(kind="ping", to="http://localhost/"))
    site.run(31)
    return site


def status_of(site, uid):
    leader = led(site.world)
    statuses = Statuses(leader.agent.state, standing(leader).member_views(), site.world.true_wall_us)
    return statuses.of(site.job(uid))


def notices(site, receiver="ops"):
    messages = {one.id: one for one in site.world.notified if one.receiver == receiver}.values()
    return [notice for message in messages for notice in message.notices]


def events(site, receiver="ops"):
    return ["overdue" if one.status == "overdue" else one.event for one in notices(site, receiver)]


@pytest.mark.parametrize("standalone", [True, False])
def test_a_job_that_missed_runs_on_an_offline_machine_recovers_only_after_it_succeeds_there(site, standalone):
    uid = site.add(schedule=every(4), tags=None, standalone=standalone, **DEADLINE)
    site.run_to(0.5, of=4)
    site.cut_off(30)
    pings = len(notices(site, "ping"))
    site.run(40)
    assert status_of(site, uid).needs_attention
    assert set(events(site)) == {"missed"}
    assert "success" not in events(site, "ping")[pings:]
    site.heal(30)
    assert not status_of(site, uid).needs_attention
    assert events(site, "ping")[-1] == "success"
    assert "recovery" in events(site)


def test_a_job_stays_failed_while_the_failing_machine_sleeps(site):
    site.fails = lambda host: host is site.worker
    uid = put(site.world, "job", every(20))
    site.run_to(1, of=20)
    site.fails = lambda _host: False
    site.cut_off(25)
    assert (status_of(site, uid).status, events(site)) == ("failed", ["failure"])
    site.heal(5)
    assert (status_of(site, uid).status, events(site, "ping")) == ("ok", ["failure", "success"])
    site.run(12)
    assert events(site) == ["failure", "recovery"]


@pytest.mark.parametrize("standalone", [True, False])
def test_a_sleeping_machine_causes_no_warning_until_its_job_is_overdue(site, standalone):
    uid = site.add(schedule=every(20), standalone=standalone, overdue_after_us=100 * SECOND_US, **DEADLINE)
    site.run_to(1, of=20)
    site.worker.crash()
    for _ in range(9):
        site.run(10)
        status = status_of(site, uid)
        assert (status.status, status.is_warning, status.asleep) == ("ok", False, (site.worker.name,))
    assert events(site) == []
    site.run(30)
    assert (status_of(site, uid).status, events(site)) == ("overdue", ["overdue"])


def test_a_child_job_on_an_offline_machine_is_shown_as_skipped_after_its_parent_fails(site):
    put(site.world, "parent", "@manually", tags={"at": "0"})
    child = put(site.world, "child", "@manually", tags=WORKERS, parent_jobs=("parent",))
    for fails, expected in ((False, "ok"), (True, "skipped"), (False, "ok")):
        site.fails = lambda _host, fails=fails: fails
        site.cut_off(10) if fails else site.heal()
        run_now(site.world, "parent")
        site.run(2)
        assert status_of(site, child).status == expected


def test_a_job_that_hangs_on_one_machine_is_overdue_even_if_it_succeeds_on_the_others(site):
    uid = site.add(schedule=every(4), tags=None, concurrency="forbid", **DEADLINE)
    started = site.world.conditions.started
    site.world.conditions.started = lambda host, id_: (0, 1 << 40) if host is site.worker else started(host, id_)
    site.run(45)
    assert [(one.status, one.agent) for one in notices(site)] == [("overdue", site.worker.name)]
    assert (status_of(site, uid).status, events(site, "ping")[-1]) == ("overdue", "overdue")


def test_a_job_can_become_overdue_again_after_a_late_success(site, monkeypatch):
    monkeypatch.setattr("meshcron.core.leader.losses.SLEEP_MAX_US", 100 * SECOND_US)
    site.lasts = 60
    uid = put(site.world, "job", "@manually", tags=WORKERS, timeout_us=70 * SECOND_US, overdue_after_us=140 * SECOND_US)
    site.run(1)
    run_now(site.world, "job")
    site.run(1)
    site.cut_off(170)
    assert site.records(uid)[-1].status is Status.LOST
    assert status_of(site, uid).overdue_wall_us
    site.heal()
    assert status_of(site, uid).status == "ok"
    site.run(30)
    assert status_of(site, uid).status == "overdue"


def test_a_job_stops_being_overdue_when_its_machine_no_longer_matches(site):
    site.lasts = 1000
    uid = put(site.world, "job", every(4), tags=WORKERS, concurrency="forbid", **DEADLINE)
    site.run(30)
    assert status_of(site, uid).status == "overdue"
    site.do(commands.AssignTags(site.worker.name, {"role": "spare"}))
    assert not status_of(site, uid).overdue_wall_us


def test_unreported_runs_of_a_removed_machine_are_lost_in_history_and_status(site):
    uid = site.add(schedule=every(20))
    site.run_to(1, of=20)
    site.cut_off(22)
    site.do(commands.RemoveMember(site.worker.name))
    assert site.world.run_until(lambda: not site.holders(uid), 15)
    status = status_of(site, uid)
    assert site.records(uid)[-1].status is Status.LOST
    assert (site.job(uid).last_status, status.status, status.result) == ("lost", "failed", "lost")


def test_the_alert_for_a_tick_lost_in_a_cluster_recovery_says_that_it_may_have_run(site):
    uid = put(site.world, "job", every(20), tags={"at": "0"})
    site.run_to(1, of=20)
    site.voter.crash()
    site.run(22)
    recover(site.voter)
    site.run(14)
    assert [headline(one) for one in notices(site) if one.job] == ["job may have run"]
    assert (site.job(uid).last_status, status_of(site, uid).result) == ("lost", "lost")


def test_the_alert_says_that_a_job_may_have_run_if_its_machine_was_cut_off_just_before_the_start():
    """The machine has the order, so it starts the run. A user who reads "did not run" would start it a second time."""
    site = Site()
    site.add_receiver()
    uid = put(site.world, "job", "0 */5 * * * *", tags=WORKERS)
    site.run_to(-1, of=300)
    site.cut_off(240)
    assert (len(site.starts), [record.status for record in site.records(uid)]) == (1, [Status.LOST])
    assert [headline(notice) for notice in notices(site) if notice.job] == ["job may have run on host1"]


def test_an_alert_says_that_a_standalone_job_may_have_run_if_its_machine_was_removed_in_a_recovery():
    site = Site(voters=2, workers=0)
    site.worker, site.voter = site.world.hosts  # the second machine has the vote
    site.add_receiver()
    uid = site.add(schedule=every(4), tags={"at": "0"}, **DEADLINE)
    site.run_to(0.5, of=4)
    site.cut_off(9)
    recover(site.voter)
    site.run(90)
    assert {one.status for one in site.records(uid)} == {Status.SUCCESS, Status.LOST}
    assert site.records(uid)[-1].reason == "no agent matches its tags; it may have run on host0, which was removed"
    assert "job may have run" in [headline(one) for one in notices(site)]
    assert [one for one in notices(site) if "did not run" in headline(one)] == []
    site.heal(20)
    assert status_of(site, uid).status == "ok"
