"""Ordinary schedules of several parents, undisturbed.

Each line of the tables ends with the number of the child's starts and their checksum, as recorded with release 0.9.0.
An upgrade must not move the runs of existing jobs.
"""

from zlib import crc32

import pytest
from msgspec.structs import replace

from meshcron.core.schedule.rounds import shortest_interval_us
from meshcron.core.schedule.schedule import parse
from meshcron.domain.constants import DAY_US
from meshcron.migrations.catalog import SCHEDULED_ORDER
from meshcron.runtime.job_rounds import JobRounds
from tests.unit.core.schedule_sets import ZONE, Family, local, wall_us

UNORDERED = SCHEDULED_ORDER - 1
"""The protocol of 0.9.0, in which the time at which a child was added or enabled decides the order of its parents."""

ORDINARY = """\
0 2 * * * | 30 2 * * * = 41 8463257a
30 2 * * * | 0 2 * * * = 41 8463257a
0 2 * * * | 0 2 * * * = 41 dfa941aa
0 1 * * * | 0 4 * * * = 40 459f31a2
0 23 * * * | 0 1 * * * = 42 fd737ff1
30 1 * * * | 15 7 * * * = 40 14b675f2
0 0 * * * | 0 6 * * * = 40 a677cda9
0 2 * * * | 0 18 * * * = 41 dfa941aa
0 2 * * * | 0 14 * * * = 41 dfa941aa
0 6 * * * | 0 22 * * * = 40 a677cda9
0 1 * * * | 0 2 * * * | 0 3 * * * = 41 f6da2b17
0 2 * * * | 0 10 * * * | 0 18 * * * = 40 ecf144bf
0 22 * * * | 0 23 * * * | 0 0 * * * | 0 1 * * * = 42 fd737ff1
0 2 * * * | TZ=UTC 30 0 * * * = 41 29ec11ac
0 2 * * * | TZ=America/New_York 0 2 * * * = 40 2d073718
0 2 * * 1-5 | 30 2 * * 1-5 = 29 f5056e0a
0 2 * * * | 30 2 * * 1-5 = 29 f5056e0a
0 23 * * 1-5 | 0 1 * * 2-6 = 30 0a87fd92
0 2 * * 1-5 | 0 18 * * 1-5 = 29 8d25df29
0 2 * * 1-5 | 0 18 * * * = 29 8d25df29
0 2 * * 1,3,5 | 0 3 * * 1,3,5 = 17 abb71cbf
0 2 * * 1,3,5 | 0 3 * * * = 17 89084e3b
0 2 * * 1,2 | 0 2 * * 4,5 = 10 07cab331
0 2 * * 1-5 | 0 2 * * 6,0 = 12 5bd32fd0
0 2 * * 1,2 | 0 2 * * 2,3 | 0 2 * * 3,4 = 8 c068c785
30 6 * * 1-5; 0 9 * * 6,0 | 0 6 * * * = 40 61b4715e
0 2 */2 * * | 30 2 */2 * * = 22 fb6ceca8
0 3 * * 0 | 0 4 * * 0 = 66 53b4abda
0 22 * * 6 | 0 6 * * 0 = 66 18cf7a9b
0 3 * * 1 | 0 3 * * 5 = 66 d6fec494
0 3 * * 0 | 0 2 * * * = 6 8698c68f
0 3 * * 0 | 0 4 * * * = 6 8698c68f
0 3 * * 1 | 0 18 * * 1-5 = 6 515e4560
0 3 1 * * | 0 4 1 * * = 14 e6faf079
0 23 L * * | 0 1 1 * * = 14 88e780e6
0 3 1 * * | 0 3 15 * * = 14 51135a72
0 3 1 * * | 0 2 * * 0 = 14 51135a72
0 3 1 1,4,7,10 * | 0 2 1 * * = 5 d1e4dd61
0 * * * * | 10 * * * * = 220 53d07c27
0 * * * * | 30 * * * * = 220 7b8a2751
0 * * * * | 45 * * * * = 220 7b8a2751
55 * * * * | 5 * * * * = 220 6f3e9e8e
0 9-17 * * 1-5 | 10 9-17 * * 1-5 = 46 9ce207f8
0 6,18 * * * | 30 6,18 * * * = 82 efdedc8b
0 */2 * * * | 0 */3 * * * = 73 4c952deb
*/30 * * * * | 5 * * * * = 220 6f3e9e8e
0 * * * * | 0 2 * * * = 9 d72ff094
15 * * * * | 0 2 * * * = 9 d72ff094
0 9-17 * * 1-5 | 0 2 * * * = 7 6769d80a
0 * * * * | 0 2 * * * | 30 2 * * * = 9 1b3f93eb
@every 1h | @every 1h = 218 550f6f23
@every 55m | @every 1h = 218 550f6f23
@every 6h | 0 2 * * * = 9 d72ff094
@every 24h | 0 2 * * * = 40 4ad625d8
""".splitlines()

SHIFTABLE = """\
0 11 * * * | 0 13 * * * = 40 b2cc41c9
0 */6 * * * | 30 */6 * * * = 36 bb8fd223
0 2 * * 1-5 | 30 2 * * * = 29 f5056e0a
0 2 * * 6,0 | 0 4 * * * = 12 14554416
0 3 1 * * | 0 3 * * 1#1 = 14 b561e568
0 9-17 * * 1-5 | 10 * * * * = 46 9ce207f8
""".splitlines()
"""Here the child could wrongly start after the first parent, with the previous run of the second."""

FRIDAYS = "2027-03-26 02:15", "2027-10-29 02:15"
"""The Fridays before the clocks change."""


def starts_around_clock_changes(schedules):
    """Return the child's starts in several rounds before and after each change. The jobs are added at 12:20,
    before an upgrade."""
    shortest_us = min(shortest_interval_us(parse(one)) for one in schedules.split("|"))
    days = 1 if 2 * shortest_us < DAY_US else 9 if shortest_us < 6 * DAY_US else 114
    starts = []
    for friday_us in map(wall_us, FRIDAYS):
        family = Family(schedules, wall_us(f"{local(friday_us - days * DAY_US).date()} 12:20"), UNORDERED)
        family.upgrade()
        family.play(friday_us + (days + 3) * DAY_US)
        starts += family.starts
    return starts


@pytest.mark.slow
@pytest.mark.parametrize(("schedules", "recorded"), [line.split(" = ") for line in ORDINARY + SHIFTABLE])
def test_the_child_starts_at_the_recorded_times_and_with_the_recorded_logical_times(schedules, recorded):
    starts = starts_around_clock_changes(schedules)
    assert f"{len(starts)} {crc32(repr(starts).encode()):08x}" == recorded, starts


@pytest.mark.slow
@pytest.mark.parametrize("schedules", [line.split(" = ")[0] for line in SHIFTABLE])
def test_each_start_of_the_child_follows_a_run_of_its_second_parent(schedules):
    second = parse(schedules.split("|")[1], timezone=ZONE)
    ticks = [tick for tick, _ in starts_around_clock_changes(schedules)]
    assert ticks
    assert [second.next_after(tick - 1) for tick in ticks] == ticks


def started_after(schedules, failed):
    """Return the times after which the child starts in the week from Monday, 2027-01-04."""
    family = Family(schedules, wall_us("2027-01-04 00:00"))
    family.play(wall_us("2027-01-11 00:00"), without=[wall_us(time) for time in failed])
    return [f"{local(tick):%a %H}" for tick, _ in family.starts]


def test_a_parent_that_runs_later_at_weekends_is_not_shifted_by_a_failure_of_the_other():
    starts = started_after("0 4 * * * | 0 5 * * 1-5; 0 9 * * 6,0", failed=["2027-01-05 04:00"])
    assert starts == ["Mon 05", "Wed 05", "Thu 05", "Fri 05", "Sat 09", "Sun 09"]


def test_parents_with_two_times_a_week_on_other_days_start_the_child_twice():
    assert started_after("0 2 * * 1,4 | 0 3 * * 1,3", failed=[]) == ["Mon 03", "Thu 02"]


@pytest.mark.parametrize("failed", ["2027-01-05 02:00", "2027-01-05 11:00"])
def test_a_failure_does_not_shift_distant_parents_whose_times_alternate(failed):
    starts = started_after("0 2 * * * | 0 11 * * 1-5; 0 13 * * 6,0", failed=[failed])
    assert starts == ["Mon 11", "Wed 11", "Thu 11", "Fri 11", "Sat 13", "Sun 13"]


def rounds(family, edits=None):
    return JobRounds(family.state, family.child, family.now_us, edits)


@pytest.mark.parametrize(
    ("schedules", "text"),
    [
        ("0 2 * * * | 30 2 * * *", "b (02:30), with a of 02:00 that day"),
        ("30 2 * * * | 0 2 * * 1-5", "a (02:30), with b of 02:00 that day"),
        ("0 2 * * * | 0 11 * * *", "b (11:00), with a of 02:00 that day"),
        ("0 2 * * * | 0 18 * * *", "a (02:00), with b of 18:00 the day before"),
        ("0 14 * * * | 0 2 * * *", "a (14:00), with b of 02:00 that day"),
        ("0 0 * * * | 0 12 * * *", "b (12:00), with a of 00:00 that day"),
        ("0 2 * * 1-5 | 0 18 * * 1-5", "b (18:00), with a of 02:00 that day"),
        ("0 2 * * 1-5 | 0 11 * * *", "b (11:00), with a of 02:00 that day"),
        ("0 2 * * 1-5 | 0 3 * * * | 0 12 * * *", "c (12:00), with a of 02:00 that day and b of 03:00 that day"),
        ("0 2 * * * | 0 10 * * * | 0 18 * * *", "c (18:00), with a of 02:00 that day and b of 10:00 that day"),
        ("0 3 * * 1 | 0 3 * * 5", "a (03:00), with b of 03:00, 3 days before"),
        ("0 3 1 * * | 0 3 15 * *", "b (03:00), with a of 03:00, 14 days before"),
        ("0 2 * * * | 0 12 * * 1-5; 0 18 * * 6,0", "a (02:00), with b of 18:00 the day before"),
        ("0 * * * * | 45 * * * *", "a (for example 02:00), with b of 01:45 that day"),
        ("0 2 * * * | TZ=UTC 0 2 * * *", "b (02:00 UTC), with a of 01:00 that day"),
        ("0 * * * * | 0 2 * * *", "b (02:00), with a run of a since the previous round"),
        ("0 4 * * * | 0 5 * * 1-5; 0 9 * * 6,0", "b (09:00), with a of 04:00 that day"),
    ],
)
def test_the_schedules_alone_decide_the_pairing(schedules, text):
    for added in ("01:15", "02:15", "10:00", "14:50", "20:00"):
        assert rounds(Family(schedules, wall_us(f"2027-01-02 {added}"))).describe() == f"Runs after {text}"


@pytest.mark.parametrize("schedules", ["0 2 * * 1,2 | 0 2 * * 4,5", "0 2 * * * | @manually"])
def test_parents_can_have_no_rounds(schedules):
    family = Family(schedules, wall_us("2027-01-02 12:00"))
    assert rounds(family).describe() == "Runs when each parent has triggered it since its last start"


def upgraded_family():
    """Release 0.9.0 has made `b` of 11:00 begin the rounds."""
    family = Family("0 2 * * * | 0 11 * * *", wall_us("2027-01-04 10:00"), UNORDERED)
    family.upgrade()
    return family


@pytest.mark.parametrize(
    ("edits", "last"),
    [
        ([], "a"),
        ([("b", {"jitter": 60, "command": "false"}), ("child", {"parent_jobs": ("b", "a")})], "a"),
        ([("child", {"disabled": True}), ("child", {"disabled": False})], "a"),
        ([("b", {"schedule": "5 11 * * *"})], "b"),
        ([("child", {"disabled": True}), ("a", {"timezone": "UTC"}), ("child", {"disabled": False})], "b"),
        ([("child", {"parent_jobs": ("a",)}), ("child", {"parent_jobs": ("a", "b")})], "b"),
    ],
)
def test_a_stored_child_keeps_its_order_until_the_schedule_of_a_parent_changes(edits, last):
    family = upgraded_family()
    for name, changes in edits:
        family.edit(name, **changes)
    assert rounds(family).describe().startswith(f"Runs after {last} ")


def test_a_child_that_was_enabled_in_an_old_log_keeps_the_order_of_that_time():
    family = Family("0 2 * * * | 0 11 * * *", wall_us("2027-01-04 01:00"), UNORDERED)
    family.edit("child", disabled=True)
    family.play(wall_us("2027-01-04 09:00"))
    family.edit("child", disabled=False)
    family.upgrade()
    assert rounds(family).describe().startswith("Runs after a ")


@pytest.mark.parametrize(
    ("schedules", "edited", "schedule", "passed_over", "starts"),
    [
        ("0 2 * * * | 0 4 * * *", "03:30", "0 3 * * *", ["b"], ["Wed 03"]),
        ("0 2 * * * | 0 4 * * *", "03:30", "0 11 * * *", [], ["Tue 11", "Wed 11"]),
        ("0 2 * * * | 0 4 * * *", "09:00", "0 11 * * *", [], ["Wed 11"]),
        ("0 2 * * * | 0 4 * * *", "01:30", "0 1 * * *", ["b"], ["Wed 02"]),
        ("0 2 * * * | 0 11 * * *", "12:00", "0 18 * * *", [], ["Wed 02"]),
        ("0 2 * * * | 0 11 * * *", "19:00", "0 18 * * *", ["b"], []),
        ("0 2 * * * | 0 4 * * *", "03:30", "0 3 * * 1,3-5", [], ["Wed 03"]),
    ],
)
def test_an_edit_names_the_parent_whose_time_it_moves_into_the_past(schedules, edited, schedule, passed_over, starts):
    family = Family(schedules, wall_us("2027-01-04 00:00"))
    family.play(wall_us(f"2027-01-05 {edited}"))
    family.starts.clear()
    edits = {"b": replace(family.state.named("b").job, schedule=schedule)}
    assert rounds(family, edits).passed_over() == passed_over
    family.edit("b", schedule=schedule)
    assert rounds(family).passed_over() == passed_over
    family.play(wall_us("2027-01-06 12:00"))
    assert [f"{local(tick):%a %H}" for tick, _ in family.starts] == starts
