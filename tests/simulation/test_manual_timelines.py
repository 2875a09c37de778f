"""The example timelines of the manual, in scaled time. Times are in hours since Monday, 00:00."""

from __future__ import annotations

import pytest

from meshcron.core.leader.scheduling.overdue import SETTLE_US
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.domain.notices import OVERDUE, SOMETIMES_OFFLINE
from tests.simulation.health_home import status_of
from tests.simulation.scenes import led, put, run_now
from tests.simulation.standalone_scenes import WORKERS, Site

HOUR_S = 10
HOUR_US = HOUR_S * SECOND_US
TUESDAY, WEDNESDAY = 24, 48
SERVER = {"at": "0"}

pytestmark = pytest.mark.usefixtures("prompt_recoveries")


@pytest.fixture(autouse=True)
def scaled_limits(monkeypatch):
    monkeypatch.setattr("meshcron.core.leader.losses.SLEEP_MAX_US", 24 * HOUR_US)


def daily_at(hour):
    minute, second = divmod(int(hour * HOUR_S), 60)
    return f"{second} {minute}-59/{24 * HOUR_S // 60} * * * *"


class Week(Site):
    """A server with a receiver, and optionally a laptop that may sleep."""

    def __init__(self, *, laptop=False):
        super().__init__(workers=int(laptop))
        if laptop:
            self.worker.crash()
            self.worker.facts = {SOMETIMES_OFFLINE: "true"}
            self.worker.start()
        self.add_receiver()
        self.monday = self.run_to(0, of=24 * HOUR_S)

    def until(self, hour):
        self.run(self.monday + hour * HOUR_S - self.now)

    def daily(self, name, hour, **fields):
        return put(self.world, name, daily_at(hour), **{"tags": SERVER, "start_deadline_us": HOUR_US, **fields})

    def status(self, uid):
        return status_of(led(self.world))(self.job(uid)).status

    def results(self, uid):
        return [one.status for one in self.records(uid)]

    def start_hours(self, uid):
        return [round((one.at - self.monday) / HOUR_S, 1) for one in self.starts if one.uid == uid]

    def alerts(self):
        notices = (one for message in self.world.notified for one in message.notices if one.job)
        return [(one.job, OVERDUE if one.status == OVERDUE else one.event) for one in notices]


def test_a_hung_backup_is_overdue_after_two_scheduled_times_and_the_grace_period():
    """The example in docs/reference/notification-rules.md."""
    week = Week()
    backup = week.daily("backup", 3, concurrency="forbid")
    week.lasts = HOUR_S / 2
    week.until(TUESDAY)
    assert week.status(backup) == "ok"
    week.lasts = 1000 * HOUR_S
    limit = WEDNESDAY + 4.5 + SETTLE_US / HOUR_US  # the leader waits a few more seconds, which are not scaled
    week.until(limit - 0.1)
    assert week.results(backup) == [Status.SUCCESS, Status.RUNNING, Status.SKIPPED]
    assert (week.status(backup), week.alerts()) == ("running", [])
    week.until(limit + 0.2)
    assert (week.status(backup), week.alerts()) == ("overdue", [("backup", "overdue")])
    week.until(WEDNESDAY + 9)
    week.do(commands.StopRun(week.records(backup)[1].run_id))
    week.until(WEDNESDAY + 11)
    assert (week.results(backup)[1], week.status(backup)) == (Status.KILLED, "overdue")
    week.lasts = HOUR_S / 2
    run_now(week.world, "backup")
    week.until(WEDNESDAY + 12)
    assert (week.status(backup), week.alerts()) == ("ok", [("backup", "overdue"), ("backup", "recovery")])


@pytest.mark.parametrize("is_repeated", [False, True])
def test_a_child_starts_when_both_parents_have_succeeded_in_the_same_round(is_repeated):
    """The example in docs/job-chains.md."""
    week = Week()
    week.daily("dump", 2)
    week.daily("sync", 2.5)
    report = put(week.world, "report", "@manually", parent_jobs=("dump", "sync"))
    week.until(TUESDAY)
    week.fails = lambda _host: True
    week.until(TUESDAY + 2.2)
    week.fails = lambda _host: False
    assert week.skips(report) == [("parent failed: dump", 1)]
    week.until(TUESDAY + 9)
    if is_repeated:
        run_now(week.world, "dump")
    week.until(WEDNESDAY + 3)
    assert week.start_hours(report) == [2.5, *[TUESDAY + 9] * is_repeated, WEDNESDAY + 2.5]


def sleeping_backup():
    """A laptop sleeps during a backup, until the evening. Returns the week and the uids of both jobs."""
    week = Week(laptop=True)
    backup = week.daily("backup", 12, tags=WORKERS, lock="repo", timeout_us=2 * HOUR_US)
    prune = week.daily("prune", 15, lock="repo", start_deadline_us=12 * HOUR_US)
    week.lasts = HOUR_S
    week.until(12.5)
    week.worker.suspend()
    week.until(18)
    assert (week.results(backup), week.status(prune)) == ([Status.RUNNING], "waiting")
    return week, backup, prune


def test_a_sleeping_backup_keeps_its_lock_and_outlasts_its_timeout():
    week, backup, prune = sleeping_backup()
    week.worker.resume()
    week.until(20)
    assert (week.results(backup), week.start_hours(prune), week.alerts()) == ([Status.SUCCESS], [18.5], [])


def test_a_backup_that_sleeps_for_a_day_is_lost_and_releases_its_lock():
    week, backup, prune = sleeping_backup()
    week.until(TUESDAY + 2.9)
    assert week.alerts() == []
    week.until(TUESDAY + 3.3)
    assert week.alerts() == [("prune", "missed")]
    week.until(TUESDAY + 12.3)
    assert week.results(backup)[0] is Status.RUNNING
    week.until(TUESDAY + 12.9)
    assert week.results(backup)[0] is Status.LOST
    week.until(TUESDAY + 16)
    assert week.start_hours(prune) == [TUESDAY + 15]
