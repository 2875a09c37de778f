"""Ordinary schedules of several parents, undisturbed, under the rounds of protocol 9 and of today."""

import pytest

from meshcron.core.schedule.rounds import shortest_interval_us
from meshcron.core.schedule.schedule import parse
from meshcron.domain.constants import DAY_US
from meshcron.runtime.job_rounds import JobRounds
from tests.unit.core.schedule_sets import ZONE, Family, local, wall_us

UNCHANGED = """\
0 2 * * * | 30 2 * * *
30 2 * * * | 0 2 * * *
0 2 * * * | 0 2 * * *
0 1 * * * | 0 4 * * *
0 23 * * * | 0 1 * * *
30 1 * * * | 15 7 * * *
0 0 * * * | 0 6 * * *
0 2 * * * | 0 18 * * *
0 2 * * * | 0 14 * * *
0 6 * * * | 0 22 * * *
0 1 * * * | 0 2 * * * | 0 3 * * *
0 2 * * * | 0 10 * * * | 0 18 * * *
0 22 * * * | 0 23 * * * | 0 0 * * * | 0 1 * * *
0 2 * * * | TZ=UTC 30 0 * * *
0 2 * * * | TZ=America/New_York 0 2 * * *
0 2 * * 1-5 | 30 2 * * 1-5
0 2 * * * | 30 2 * * 1-5
0 23 * * 1-5 | 0 1 * * 2-6
0 2 * * 1-5 | 0 18 * * 1-5
0 2 * * 1-5 | 0 18 * * *
0 2 * * 1,3,5 | 0 3 * * 1,3,5
0 2 * * 1,3,5 | 0 3 * * *
0 2 * * 1,2 | 0 2 * * 4,5
0 2 * * 1-5 | 0 2 * * 6,0
0 2 * * 1,2 | 0 2 * * 2,3 | 0 2 * * 3,4
30 6 * * 1-5; 0 9 * * 6,0 | 0 6 * * *
0 2 */2 * * | 30 2 */2 * *
0 3 * * 0 | 0 4 * * 0
0 22 * * 6 | 0 6 * * 0
0 3 * * 1 | 0 3 * * 5
0 3 * * 0 | 0 2 * * *
0 3 * * 0 | 0 4 * * *
0 3 * * 1 | 0 18 * * 1-5
0 3 1 * * | 0 4 1 * *
0 23 L * * | 0 1 1 * *
0 3 1 * * | 0 3 15 * *
0 3 1 * * | 0 2 * * 0
0 3 1 1,4,7,10 * | 0 2 1 * *
0 * * * * | 10 * * * *
0 * * * * | 30 * * * *
0 * * * * | 45 * * * *
55 * * * * | 5 * * * *
0 9-17 * * 1-5 | 10 9-17 * * 1-5
0 6,18 * * * | 30 6,18 * * *
0 */2 * * * | 0 */3 * * *
*/30 * * * * | 5 * * * *
0 * * * * | 0 2 * * *
15 * * * * | 0 2 * * *
0 9-17 * * 1-5 | 0 2 * * *
0 * * * * | 0 2 * * * | 30 2 * * *
@every 1h | @every 1h
@every 55m | @every 1h
@every 6h | 0 2 * * *
@every 24h | 0 2 * * *
""".splitlines()

REALIGNED = """\
0 11 * * * | 0 13 * * *
0 */6 * * * | 30 */6 * * *
0 2 * * 1-5 | 30 2 * * *
0 2 * * 6,0 | 0 4 * * *
0 3 1 * * | 0 3 * * 1#1
0 9-17 * * 1-5 | 10 * * * *
""".splitlines()
"""With protocol 9, the child could start after the first parent, with the previous run of the second."""

UPGRADES = "2027-03-26 02:15", "2027-10-29 02:15"
"""The Fridays before the clocks change."""


def plays(schedules, upgrade):
    """Return the child's starts with protocol 9, with today's, and with an upgrade. The jobs are added at 12:20."""
    shortest_us = min(shortest_interval_us(parse(one)) for one in schedules.split("|"))
    days = 1 if 2 * shortest_us < DAY_US else 9 if shortest_us < 6 * DAY_US else 114
    upgrade_us = wall_us(upgrade)
    created_us = wall_us(f"{local(upgrade_us - days * DAY_US).date()} 12:20")
    old, new, upgraded = (Family(schedules, created_us) for _ in range(3))
    new.upgrade()
    upgraded.play(upgrade_us)
    upgraded.upgrade()
    for one in (old, new, upgraded):
        one.play(upgrade_us + (days + 3) * DAY_US)
    return old.starts, new.starts, upgraded.starts


@pytest.mark.slow
@pytest.mark.parametrize("schedules", UNCHANGED)
def test_the_child_starts_as_before_and_with_the_same_logical_times(schedules):
    for upgrade in UPGRADES:
        old, new, upgraded = plays(schedules, upgrade)
        assert len(old) > 1
        assert old == new == upgraded


@pytest.mark.slow
@pytest.mark.parametrize("schedules", REALIGNED)
def test_a_shifted_child_is_realigned_and_the_upgrade_neither_repeats_nor_loses_a_round(schedules):
    second, is_changed = parse(schedules.split("|")[1], timezone=ZONE), False
    for upgrade in UPGRADES:
        old, new, upgraded = plays(schedules, upgrade)
        is_changed |= old != new
        # Each start belongs to the next time of the second parent. Today it follows that time.
        assert [second.next_after(tick - 1) for tick, _ in upgraded] == [tick for tick, _ in new]
        assert all(one in new for one in upgraded if one[0] > wall_us(upgrade))
    assert is_changed


def started_after(schedules, failed):
    """Return the times after which the child starts in the week from Monday, 2027-01-04."""
    family = Family(schedules, wall_us("2027-01-04 00:00"))
    family.upgrade()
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
