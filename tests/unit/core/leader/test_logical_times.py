"""The logical time of a run: when the first run of its chain was due or requested, in the zone of that job."""

import pytest

from meshcron.core.leader.placement.logical_times import with_logical_time
from meshcron.domain import commands
from meshcron.domain.constants import MINUTE_US, SECOND_US
from meshcron.domain.run_variables import LOGICAL_DATE, LOGICAL_TIME, PARENT, SCHEDULED_AT, is_logical_time
from tests.unit.core.desk import Desk, minutely
from tests.unit.core.disk import second

HAWAII = {"timezone": "Pacific/Honolulu"}


def test_a_child_and_a_retry_keep_the_time_and_zone_of_the_first_run():
    desk = Desk()
    desk.put("job", minutely(10), retries=1, retry_delay_us=20 * SECOND_US, **HAWAII)
    desk.put("child", "@manually", parent_jobs=("job",), timezone="Asia/Tokyo")
    desk.put("grandchild", "@manually", parent_jobs=("child",))
    desk.finish(code=1, at=11)
    desk.succeed_until(40)

    assert desk.texts() + desk.texts("child") + desk.texts("grandchild") == ["2027-01-14T22:00:10-10:00"] * 4
    [child] = desk.processes("child")
    assert (child.env[LOGICAL_DATE], child.env[SCHEDULED_AT]) == ("2027-01-14", "2027-01-15T08:00:31Z")


def test_the_zone_may_be_a_prefix_of_the_schedule():
    desk = Desk()
    desk.put("job", "TZ=Asia/Kolkata " + minutely(10))
    desk.advance_to(11)
    assert desk.texts() == ["2027-01-15T13:30:10+05:30"]


def test_jitter_does_not_move_the_logical_time():
    desk = Desk()
    desk.put("job", minutely(50), jitter=40 * SECOND_US)
    desk.succeed_until(330)

    assert desk.times()[-5:] == [50, 110, 170, 230, 290]
    assert len({one.env[SCHEDULED_AT][-3:] for one in desk.processes()}) > 1


def test_the_children_of_runs_that_catch_up_get_their_different_times():
    desk = Desk()
    desk.put("job", minutely(10), catch_up="all")
    desk.put("child", "@manually", parent_jobs=("job",))
    desk.crash(150)
    desk.succeed_until(185)
    assert desk.times("child") == [10, 70, 130]


@pytest.mark.parametrize("options", [{"concurrency": "queue"}, {"lock": "db"}, {"only_if": "true"}])
def test_a_run_that_has_waited_keeps_its_time(options):
    desk = Desk()
    desk.put("job", minutely(10), **options)
    desk.advance_to(80)
    desk.succeed_until(90)
    assert sorted(set(desk.times())) == [10, 70]


def test_a_manual_run_has_the_time_of_its_request():
    desk = Desk()
    desk.put("job", "@manually", concurrency="queue")
    desk.advance_to(5.5)
    desk.run()
    desk.advance_to(7.5)
    desk.run()
    desk.advance_to(20)
    desk.succeed_until(25)
    desk.repeat(3)
    desk.advance(1)
    assert desk.times() == [5, 7, 3]


def test_a_reboot_job_has_the_time_of_the_boot():
    desk = Desk()
    desk.put("job", "@reboot")
    desk.crash(29.2)
    desk.advance(5)
    assert desk.times() == [30]


def test_a_child_of_several_parents_gets_the_latest_time_of_the_round():
    desk = Desk()
    desk.put("early", minutely(10))
    desk.put("late", minutely(20), **HAWAII)
    desk.put("child", "@manually", parent_jobs=("early", "late"))
    desk.finish("late", at=21)
    desk.finish("early", at=30)
    assert desk.texts("child") == ["2027-01-14T22:00:20-10:00"]


def test_the_record_of_a_child_whose_parent_was_missed_keeps_the_time_for_a_repeat():
    desk = Desk()
    desk.put("job", minutely(10), catch_up="skip", jitter=9 * SECOND_US, **HAWAII)
    desk.put("child", "@manually", parent_jobs=("job",))
    desk.crash(45)
    desk.advance(2)
    assert desk.only("child").env[LOGICAL_TIME] == "2027-01-14T22:00:10-10:00"


@pytest.mark.parametrize(("pinged_at", "time"), [(95, 70), (69, 70), (30, 30)], ids=["late", "early", "extra"])
def test_the_child_of_a_monitor_gets_the_time_for_which_the_ping_was_expected(pinged_at, time):
    desk = Desk()
    desk.put("job", "10 1 * * * *", executor="monitor", command="", grace_us=MINUTE_US // 2)
    desk.put("child", "@manually", parent_jobs=("job",))
    desk.ask(commands.SetPingUrl("job", "a" * 64))
    desk.advance_to(pinged_at + 0.5)
    desk.ask(commands.RecordPing("a" * 64, commands.Ping("end", rid="7")))
    desk.advance(1)
    assert desk.times("child") == [time]
    assert "rid" not in desk.processes("child")[0].env


def test_a_standalone_job_and_its_child_get_the_logical_time():
    desk = Desk()
    desk.put("job", minutely(10), standalone=True, jitter=20 * SECOND_US, **HAWAII)
    desk.put("child", "@manually", parent_jobs=("job",))
    desk.succeed_until(40)
    assert desk.texts() == desk.texts("child") == ["2027-01-14T22:00:10-10:00"]


@pytest.mark.parametrize("text", ["", "2027-01-15", "2027-01-15T08:00:00", "20270115T080000Z", "x" * 5000])
def test_the_leader_accepts_only_a_well_formed_time_from_a_machine(text):
    assert not is_logical_time(text)


def test_a_child_whose_parent_had_no_logical_time_gets_none():
    """Old data can have such a parent. The end of its run would be a wrong time."""
    desk = Desk()
    desk.put("child", "@manually")
    assert with_logical_time(desk.agent.state.named("child"), second(10), {PARENT: "job"}) == {PARENT: "job"}
