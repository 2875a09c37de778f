"""Which runs of several parents start their child. A minute stands for a day."""

import pytest

from meshcron.core.leader.scheduling import pairing
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.run_marks import is_backfill_run
from tests.unit.core.desk import Desk, minutely


def family(a, b):
    desk = Desk()
    desk.put("a", a)
    desk.put("b", b)
    desk.put("child", "@manually", parent_jobs=("a", "b"))
    return desk


def diamond():
    """`a` follows `root` through `middle`, and `b` follows it directly. Nothing has a schedule."""
    desk = Desk()
    for name, parents in {"root": "", "middle": "root", "a": "middle", "b": "root", "child": "a b"}.items():
        desk.put(name, "@manually", parent_jobs=tuple(parents.split()))
    return desk


def run(desk, name, *, at):
    desk.advance_to(at)
    desk.ask(commands.RunJob(name, {}))
    desk.finish(name, at=at + 1)


def overtake(desk, name, *, at):
    """Let a manual run succeed while an earlier run of the job continues."""
    desk.advance_to(at)
    desk.ask(commands.RunJob(name, {}))
    desk.end(desk.processes(name)[-1].execution_id, 0)


def backfill(desk, name, *, time, at):
    """Run a job for a past time. A failed run for a later time comes first, which makes this one a backfill."""
    desk.advance_to(at)
    desk.ask(commands.RunJob(name, {}))
    desk.finish(name, code=1)
    assert is_backfill_run(desk.repeat(time, name).run_id)
    desk.finish(name)


def test_a_parent_that_overruns_completes_its_own_round_and_shifts_no_other():
    desk = family(minutely(10), minutely(20))
    desk.finish("b", at=21)
    desk.finish("b", at=81)
    desk.finish("a", at=90)
    desk.succeed_until(135)
    assert desk.times("child") == [20, 80]
    desk.succeed_until(145)
    assert desk.times("child") == [20, 80, 140]


def test_a_run_counts_once_so_a_finished_round_needs_a_repeat_of_each_parent():
    desk = family(minutely(10), minutely(20))
    desk.succeed_until(85)
    desk.repeat(10, "a")
    desk.succeed_until(90)
    assert desk.times("child") == [20, 80]
    desk.repeat(20, "b")
    desk.succeed_until(95)
    assert desk.times("child") == [20, 80, 20]


@pytest.mark.parametrize(("code", "record"), [(0, ("success", "")), (1, ("skipped", "parent failed: a"))])
def test_a_round_waits_for_a_running_repeat_of_one_of_its_results(code, record):
    desk = family(minutely(10), minutely(20))
    desk.succeed_until(15)
    desk.repeat(10, "a")
    desk.finish("b", at=21)
    desk.finish("a", code, at=30)
    desk.succeed_until(35)
    assert desk.records("child") == [(30, *record)]


def with_waiting_repeat():
    """`a` has succeeded, and its repeat waits for the lock of `holder`. Returns the desk and the ID of the repeat."""
    desk = family(minutely(10), minutely(20))
    desk.edit("a", lock="db")
    desk.put("holder", minutely(14), lock="db")
    desk.finish("a", at=11)
    desk.advance_to(15)
    return desk, desk.repeat(10, "a").run_id


def test_a_repeat_that_is_cancelled_before_its_start_costs_no_round():
    desk, run_id = with_waiting_repeat()
    desk.finish("b", at=21)
    desk.ask(commands.StopRun(run_id))
    desk.succeed_until(30)
    assert (desk.times("a"), desk.times("child")) == ([10], [20])


def test_a_round_whose_parents_are_all_repeated_waits_for_a_repeat_that_has_not_started():
    desk, _ = with_waiting_repeat()
    desk.finish("b", code=1, at=21)
    desk.repeat(20, "b")
    desk.finish("b", at=25)
    assert desk.times("child") == []
    desk.succeed_until(30)
    assert desk.times("child") == [20]


MIDNIGHT = -8 * 3600


@pytest.mark.parametrize(("time", "times"), [(MIDNIGHT, [20]), (MIDNIGHT - 1, []), (15, [20])])
def test_a_repeat_for_any_time_of_a_date_completes_the_round_of_that_date(time, times):
    desk = family("10 0 8 * * *", "20 0 8 * * *")
    desk.finish("a", code=1, at=11)
    desk.succeed_until(25)
    desk.repeat(time, "a")
    desk.succeed_until(30)
    assert desk.times("child") == times


def test_a_repeat_for_midnight_does_not_stand_for_a_run_that_is_still_to_come():
    desk = family("10 0 8 * * *", "20 0 8 * * *")
    desk.repeat(MIDNIGHT, "b")
    desk.succeed_until(25)
    assert desk.times("child") == [20]


def test_a_repeat_between_two_times_of_a_date_counts_for_the_earlier_one():
    desk = family(minutely(10), minutely(20))
    desk.edit("a", disabled=True)
    desk.succeed_until(85)
    desk.repeat(65, "a")
    desk.succeed_until(90)
    assert desk.times("child") == [65]


def test_a_waiting_result_stays_in_its_round_if_its_schedule_moves_a_little():
    desk = family(minutely(10), minutely(20))
    desk.succeed_until(15)
    desk.edit("a", schedule=minutely(13))
    desk.succeed_until(85)
    assert desk.times("child") == [20, 80]


@pytest.mark.parametrize(("enabled", "times"), [(5, [40, 100]), (20, [100])])
def test_the_time_at_which_the_child_is_enabled_does_not_change_the_order_of_distant_parents(enabled, times):
    desk = family(minutely(10), minutely(40))
    desk.edit("child", disabled=True)
    desk.succeed_until(enabled)
    desk.edit("child", disabled=False)
    desk.succeed_until(45)
    desk.edit("child", parent_jobs=("b", "a"))
    desk.succeed_until(105)
    assert desk.times("child") == times


@pytest.mark.parametrize("restarts", [False, True])
def test_a_parent_that_moves_away_from_the_other_keeps_its_place_in_the_round(restarts):
    """The child is added at second 0, between the time of `a` and the new time of `b`."""
    desk = family(minutely(50), minutely(59))
    desk.edit("b", schedule=minutely(12))
    if restarts:
        desk.crash()
    desk.succeed_until(135)
    assert desk.times("child") == [72, 132]


def with_manual_run_from_65_to(end, *, first_code=0, concurrency="forbid"):
    """`a` is due at the seconds 10 and 70."""
    desk = family(minutely(10), minutely(20))
    desk.edit("a", concurrency=concurrency)
    desk.finish("a", code=first_code, at=11)
    desk.succeed_until(65)
    desk.ask(commands.RunJob("a", {}))
    desk.finish("a", at=end)
    return desk


def test_a_manual_run_counts_for_the_time_that_forbid_skips_because_of_it():
    desk = with_manual_run_from_65_to(75)
    desk.succeed_until(145)
    assert (desk.times("a"), desk.times("child")) == ([10, 65, 130], [20, 80, 140])


def test_a_manual_run_that_completes_the_round_before_does_not_count_again():
    desk = with_manual_run_from_65_to(75, first_code=1)
    desk.succeed_until(145)
    assert desk.times("child") == [65, 140]


def test_a_round_that_has_its_own_result_does_not_use_up_the_manual_run_of_the_next():
    desk = family(minutely(10), minutely(20))
    desk.edit("a", concurrency="forbid")
    desk.finish("a", at=11)
    desk.advance_to(65)
    desk.ask(commands.RunJob("a", {}))
    desk.finish("a", at=75)
    desk.finish("b", at=77)
    desk.succeed_until(85)
    assert desk.times("child") == [20, 80]


@pytest.mark.parametrize(("end", "concurrency"), [(66, "forbid"), (75, "allow"), (75, "queue")])
def test_a_manual_run_that_displaces_no_time_does_not_stand_in_for_its_failure(end, concurrency):
    desk = with_manual_run_from_65_to(end, concurrency=concurrency)
    desk.finish("a", code=1, at=78)
    desk.succeed_until(85)
    assert desk.times("child") == [20]


def test_the_repair_of_an_old_round_keeps_its_time_and_leaves_the_frequent_parent_for_the_next():
    desk = family("5,35 * * * * *", minutely(20))
    desk.finish("b", code=1, at=21)
    desk.succeed_until(130)
    desk.repeat(20, "b")
    desk.succeed_until(145)
    assert desk.times("child") == [80, 20, 140]


def test_a_frequent_parent_does_not_move_the_child_to_the_next_date():
    """Second 0 is midnight in Los Angeles. `b` is due ten seconds before, and ends after the first run of `a`."""
    desk = Desk()
    desk.wall_shift_us -= 20 * SECOND_US
    desk.crash()
    desk.put("a", minutely(5), timezone="America/Los_Angeles")
    desk.put("b", "50 59 23 * * *", timezone="America/Los_Angeles")
    desk.put("child", "@manually", parent_jobs=("a", "b"))
    desk.finish("a", at=6)
    desk.finish("b", at=10)
    assert desk.texts("child") == ["2027-01-14T23:59:50-08:00"]


def test_a_frequent_parent_that_ends_after_a_round_has_begun_completes_that_round():
    desk = family("5,35 * * * * *", minutely(20))
    desk.finish("b", at=21)
    assert desk.times("child") == []
    desk.finish("a", at=25)
    assert desk.times("child") == [20]


def test_the_first_success_of_a_frequent_parent_may_follow_the_other_parent():
    desk = family("5,35 * * * * *", minutely(20))
    desk.finish("a", code=1, at=6)
    desk.finish("b", at=21)
    desk.finish("a", at=36)
    assert desk.times("child") == [35]


def with_frequent_success(**fields):
    """`a` has succeeded at second 5, and is due again at 15 and 35. `b` is due at 20."""
    desk = family("5,15,35 * * * * *", minutely(20))
    desk.edit("a", **fields)
    desk.finish("a", at=6)
    return desk


@pytest.mark.parametrize(("code", "times"), [(0, [20]), (1, [])])
def test_the_child_waits_for_the_running_run_of_a_frequent_parent(code, times):
    desk = with_frequent_success()
    desk.finish("b", at=21)
    assert desk.times("child") == []
    desk.finish("a", code, at=25)
    assert desk.times("child") == times


@pytest.mark.parametrize("ending", ["failure", "kill"])
def test_a_success_does_not_count_after_a_newer_run_has_ended_without_one(ending):
    desk = with_frequent_success()
    desk.advance_to(16)
    if ending == "kill":
        desk.ask(commands.StopRun(desk.processes("a")[-1].env["MESHCRON_RUN"]))
    desk.finish("a", code=1, at=17)
    desk.finish("b", at=21)
    assert desk.times("child") == []
    desk.finish("a", at=36)
    assert desk.times("child") == [35]


def test_the_child_waits_for_the_retry_of_a_newer_run():
    desk = with_frequent_success(retries=1, retry_delay_us=10 * SECOND_US)
    desk.finish("a", code=1, at=16)
    desk.finish("b", at=21)
    assert desk.times("child") == []
    desk.succeed_until(33)
    assert desk.times("child") == [20]


def test_a_run_that_may_not_be_needed_does_not_hold_up_the_child():
    desk = with_frequent_success()
    desk.edit("a", only_if="changed")
    desk.finish("b", at=21)
    assert desk.times("child") == [20]


def test_an_older_success_that_ends_last_does_not_replace_a_newer_failure():
    desk = family(minutely(10), minutely(20))
    desk.edit("a", concurrency="allow")
    desk.advance_to(15)
    desk.ask(commands.RunJob("a", {}))
    desk.end(desk.processes("a")[-1].execution_id, 1)
    desk.succeed_until(30)
    assert desk.times("child") == []


def test_a_child_for_failures_does_not_use_a_failure_after_a_newer_success():
    desk = family(minutely(10), minutely(20))
    desk.edit("child", when="failure")
    desk.finish("a", code=1, at=11)
    run(desk, "a", at=15)
    desk.finish("b", code=1, at=21)
    assert desk.times("child") == []


def test_a_success_does_not_count_after_its_repeat_has_failed():
    desk = family(minutely(10), minutely(20))
    desk.finish("a", at=11)
    desk.repeat(10, "a")
    desk.finish("a", code=1, at=15)
    desk.succeed_until(25)
    assert desk.times("child") == []


def test_busy_parents_do_not_starve_the_child():
    """From second 12 on, `a` or `b` is always running."""
    desk = family("2/10 * * * * *", "7/10 * * * * *")
    desk.put("c", minutely(20))
    desk.edit("child", parent_jobs=("a", "b", "c"))
    for name, end in [("a", 8), ("b", 13), ("a", 18), ("c", 21)]:
        desk.finish(name, at=end)
    assert desk.times("child") == []
    desk.finish("b", at=23)
    assert desk.times("child") == [20]


@pytest.mark.parametrize("lock", ["", "db"])
def test_the_child_waits_for_both_manual_runs_if_the_failed_parent_ends_first(lock):
    desk = family(minutely(10), minutely(20))
    for name, code, end in [("a", 1, 11), ("b", 0, 21)]:
        desk.edit(name, lock=lock)
        desk.finish(name, code, at=end)
    for name, time in [("a", 30), ("b", 32)]:
        desk.advance_to(time)
        desk.ask(commands.RunJob(name, {}))
    desk.finish("a", at=35)
    assert desk.times("child") == []
    desk.finish("b", at=40)
    assert desk.times("child") == [32]


def test_a_round_does_not_wait_for_a_manual_run_that_stands_in_for_the_next():
    desk = family(minutely(10), minutely(20))
    desk.edit("a", concurrency="forbid")
    desk.finish("a", at=11)
    desk.advance_to(65)
    desk.ask(commands.RunJob("a", {}))
    desk.finish("b", at=72)
    desk.succeed_until(85)
    assert desk.times("child") == [20, 80]


def test_a_round_waits_for_a_running_repeat_that_names_only_the_date():
    desk = family("10 0 8 * * *", "20 0 8 * * *")
    desk.succeed_until(15)
    desk.repeat(MIDNIGHT, "a")
    desk.finish("b", at=21)
    assert desk.times("child") == []
    desk.finish("a", at=25)
    assert desk.times("child") == [20]


def test_a_running_repeat_of_an_earlier_round_does_not_hold_up_the_current_one():
    desk = family(minutely(10), minutely(20))
    desk.succeed_until(75)
    desk.repeat(10, "a")
    desk.finish("b", at=81)
    assert desk.times("child") == [20, 80]


def test_parents_that_are_no_diamond_do_not_wait_for_a_run_that_a_manual_one_has_overtaken():
    desk = family(minutely(10), minutely(10))
    desk.edit("a", concurrency="allow")
    overtake(desk, "a", at=15)
    desk.finish("b", at=20)
    assert desk.times("child") == [15]


def test_a_backfill_without_rounds_leaves_a_live_result_for_the_next_live_one():
    desk = family("@manually", "@manually")
    backfill(desk, "a", time=5, at=10)
    run(desk, "a", at=20)
    backfill(desk, "b", time=5, at=30)
    assert desk.times("child") == [5]
    run(desk, "b", at=40)
    assert desk.times("child") == [5, 40]


def test_a_live_start_without_rounds_leaves_a_backfill_for_that_of_the_other_parent():
    desk = family("@manually", "@manually")
    backfill(desk, "a", time=5, at=10)
    run(desk, "a", at=20)
    run(desk, "b", at=30)
    assert desk.times("child") == [30]
    backfill(desk, "b", time=5, at=40)
    assert desk.times("child") == [30, 5]


def test_a_diamond_waits_for_the_branch_that_is_still_running_although_it_has_a_manual_result():
    desk = diamond()
    desk.edit("a", concurrency="allow")
    run(desk, "root", at=10)
    desk.finish("middle")
    overtake(desk, "a", at=15)
    desk.finish("b", at=20)
    assert desk.times("child") == []
    desk.finish("a", at=25)
    assert desk.times("child") == [10]


def test_the_repair_of_a_diamond_waits_for_a_newer_run_of_the_other_branch():
    desk = diamond()
    run(desk, "root", at=10)
    desk.finish("middle")
    desk.finish("a")
    desk.finish("b", code=1)
    desk.advance_to(15)
    desk.ask(commands.RunJob("a", {}))
    run(desk, "b", at=20)
    assert desk.times("child") == []
    desk.finish("a", at=25)
    assert desk.times("child") == [20]


def test_the_start_for_an_earlier_time_leaves_the_later_result_of_a_branch_unused():
    """`a` is a whole run ahead of `b`, whose second run fails and is repaired manually."""
    desk = diamond()
    desk.edit("b", concurrency="allow")
    for time in (10, 20):
        run(desk, "root", at=time)
        desk.finish("middle")
        desk.finish("a")
    desk.finish("b", at=25)
    desk.finish("child")
    desk.finish("b", code=1)
    run(desk, "b", at=30)
    assert desk.times("child") == [10, 30]


def test_a_diamond_does_not_combine_two_runs_of_its_first_job():
    desk = diamond()
    run(desk, "root", at=10)
    desk.finish("middle", code=1)
    desk.finish("b")
    run(desk, "root", at=20)
    desk.finish("b", code=1)
    desk.succeed_until(25)
    assert desk.times("child") == []
    run(desk, "root", at=30)
    desk.succeed_until(35)
    run(desk, "a", at=40)
    assert desk.times("child") == [30]


@pytest.mark.parametrize("repaired", ["middle", "a"])
def test_a_manual_run_in_the_failed_branch_completes_a_diamond(repaired):
    desk = diamond()
    run(desk, "root", at=10)
    desk.finish("middle", code=1)
    desk.finish("b")
    run(desk, repaired, at=20)
    desk.succeed_until(25)
    assert desk.times("child") == [20]


def test_the_oldest_unused_results_are_dropped(monkeypatch):
    monkeypatch.setattr(pairing, "RUNS_PER_PARENT_MAX", 2)
    desk = family(minutely(10), minutely(20))
    desk.edit("b", disabled=True)
    desk.succeed_until(145)
    desk.edit("b", disabled=False)
    for time in (20, 80):
        desk.repeat(time, "b")
    desk.succeed_until(150)
    assert desk.times("child") == [80]
