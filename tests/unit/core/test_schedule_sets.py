"""Ordinary schedules of several parents, undisturbed.

Each line of the tables ends with the number of the child's starts and their checksum, as recorded with release 0.9.0.
An upgrade must not move the runs of existing jobs.
"""

from zlib import crc32

import pytest

from meshcron.core.schedule.rounds import shortest_interval_us
from meshcron.core.schedule.schedule import parse
from meshcron.domain.constants import DAY_US
from meshcron.runtime.job_rounds import JobRounds
from tests.unit.core.schedule_sets import ZONE, Family, local, wall_us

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
    """Return the child's starts in several rounds before and after each change. The jobs are added at 12:20."""
    shortest_us = min(shortest_interval_us(parse(one)) for one in schedules.split("|"))
    days = 1 if 2 * shortest_us < DAY_US else 9 if shortest_us < 6 * DAY_US else 114
    starts = []
    for friday_us in map(wall_us, FRIDAYS):
        family = Family(schedules, wall_us(f"{local(friday_us - days * DAY_US).date()} 12:20"))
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


@pytest.mark.parametrize(
    ("schedules", "added", "text"),
    [
        ("0 2 * * * | 30 2 * * *", "02:15", "Runs after b (02:30), with a of 02:00 that day"),
        ("30 2 * * * | 0 2 * * 1-5", "12:00", "Runs after a (02:30), with b of 02:00 that day"),
        ("0 2 * * * | 0 18 * * *", "12:00", "Runs after a (02:00), with b of 18:00 the day before"),
        ("0 2 * * * | 0 18 * * *", "20:00", "Runs after b (18:00), with a of 02:00 that day"),
        ("0 0 * * * | 59 5 * * *", "03:00", "Runs after b (05:59), with a of 00:00 that day"),
        ("0 0 * * * | 0 6 * * *", "03:00", "Runs after a (00:00), with b of 06:00 the day before"),
        ("0 * * * * | 45 * * * *", "12:50", "Runs after b (for example 01:45), with a of 01:00 that day"),
        ("0 2 * * * | TZ=UTC 0 2 * * *", "12:00", "Runs after b (02:00 UTC), with a of 01:00 that day"),
        ("0 * * * * | 0 2 * * *", "12:00", "Runs after b (02:00), with a run of a since the previous round"),
        ("0 4 * * * | 0 5 * * 1-5; 0 9 * * 6,0", "12:00", "Runs after b (09:00), with a of 04:00 that day"),
        ("0 2 * * 1,2 | 0 2 * * 4,5", "12:00", "Runs when each parent has triggered it since its last start"),
        ("0 2 * * * | @manually", "12:00", "Runs when each parent has triggered it since its last start"),
    ],
)
def test_the_pairing_is_stated_in_words(schedules, added, text):
    family = Family(schedules, wall_us(f"2027-01-02 {added}"))
    assert JobRounds(family.state, family.child, family.now_us).describe() == text
