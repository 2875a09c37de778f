"""The rounds of daily parents after edits of their hours, whenever the child was added and the edits are made."""

import random
from collections import Counter, defaultdict

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import DAY_US, HOUR_US, MINUTE_US
from meshcron.formats.pending import Join
from meshcron.formats.pending_rows import value_of
from meshcron.formats.protocol import PROTOCOL_SCHEMA
from meshcron.formats.rows import PendingRow
from meshcron.runtime.job_rounds import JobRounds
from tests.unit.core.schedule_sets import Family, wall_us

MIDNIGHT_US = wall_us("2027-01-04 00:00")


def daily(hour):
    return f"0 {hour if hour == '*' else hour % 24} * * *"


def family_at(hours, added_hour):
    return Family(" | ".join(map(daily, hours)), MIDNIGHT_US + added_hour * HOUR_US - MINUTE_US)


def rounds(family):
    return JobRounds(family.state, family.child, family.now_us)


def edit(family, name, hour):
    """Move a parent, and return whether the user is warned. A dry run gives the same answer as the write."""
    old = family.state.named(name).job
    before = rounds(family).is_reordered([(old, new := replace(old, schedule=daily(hour)))])
    family.edit(name, new.schedule)
    assert rounds(family).is_reordered([(old, new)]) == before
    return before


@pytest.mark.parametrize(
    ("edits", "first", "warnings"),
    [
        ([("b", 11)], 2, [False]),
        ([("a", 11)], 3, [True]),
        ([("a", 21)], 21, [False]),
        ([("b", 11), ("b", 22), ("b", 18)], 2, [False, True, True]),
        ([("b", 11), ("b", 20), ("b", 2), ("b", 9)], 2, [False, False, True, False]),
        ([("b", 11), ("b", "*"), ("b", 11)], 2, [False, False, False]),
    ],
    ids=[
        "later",
        "past the other",
        "before midnight",
        "close to the next round and back",
        "into the next round",
        "hourly and back",
    ],
)
def test_a_moved_parent_stays_in_its_round(edits, first, warnings):
    for added_hour in range(0, 24, 4):
        family = family_at((2, 3), added_hour)
        assert [edit(family, name, hour) for name, hour in edits] == warnings
        assert rounds(family).rounds.first.text == daily(first)


@pytest.mark.parametrize(
    ("schedules", "moved", "edited", "start"),
    [
        ("0 2 * * * | 0 20 * * *", "0 14 * * *", "2027-01-04 15:00", "2027-01-04 20:00"),
        ("0 * * * * | 40 * * * *", "20 * * * *", "2027-01-04 00:30", "2027-01-04 00:40"),
        ("0 2 * * 1 | 0 2 * * 6", "0 2 * * 4", "2027-01-08 12:00", "2027-01-09 02:00"),
        ("0 2 5 * * | 0 2 22 * *", "0 2 15 * *", "2027-01-16 12:00", "2027-01-22 02:00"),
        ("0 20 * * * | 0 22 * * *", "0 4 * * *", "2027-01-04 21:00", "2027-01-04 22:00"),
    ],
    ids=["daily", "hourly", "weekly", "monthly", "too far"],
)
def test_a_waiting_result_starts_the_child_although_the_new_time_of_its_parent_has_passed(
    schedules, moved, edited, start
):
    family = Family(schedules, MIDNIGHT_US - MINUTE_US)
    family.play(wall_us(edited))
    family.edit("a", moved)
    family.play(wall_us(start))
    assert [tick for tick, _ in family.starts] == [wall_us(start)]


def test_a_parent_that_passes_the_round_before_leaves_the_order_of_the_others():
    family = family_at((10, 12, 4), added_hour=8)
    assert edit(family, "a", 1)
    assert rounds(family).describe() == "Runs after c (04:00), with b of 12:00 the day before and a of 01:00 that day"


@pytest.mark.expensive
@pytest.mark.parametrize("seed", range(10))
def test_undoing_an_edit_restores_the_pairing_unless_one_of_the_two_edits_warns(seed):
    rng = random.Random(seed)
    hours = dict(zip("abc", rng.sample(range(24), rng.randint(2, 3)), strict=False))
    family = family_at(hours.values(), rng.randrange(24))
    for _ in range(15):
        name, pairing = rng.choice(sorted(hours)), rounds(family).describe()
        warnings = [edit(family, name, rng.randrange(24)), edit(family, name, hours[name])]
        assert rounds(family).describe() == pairing or any(warnings)


PROTOCOL_11_ENTRY = (
    b'{"type":"job_put","job":{"name":"b","schedule":"0 11 * * *","command":"true"},"seen_revision":4,'
    b'"seen_cursor_wall_us":1,"wall_us":2,"cursor_wall_us":2,"next_wall_us":3,"boundaries":[[5,1799085600000000]]}'
)
PROTOCOL_11_JOIN = '{"uid":5,"parents":[],"round":null,"run_id":"","boundary_wall_us":1799085600000000}'


def test_the_entry_and_the_row_of_protocol_11_are_read():
    assert PROTOCOL_SCHEMA.read(PROTOCOL_11_ENTRY).boundaries == ((5, 1799085600000000),)
    row = PendingRow("join|5", 5, "join", "", 0, "", 0, 0, "", PROTOCOL_11_JOIN)
    assert value_of(row) == Join(5, (), boundary_wall_us=1799085600000000)


class Plan:
    """What the manual promises. Each parent has an hour in its round, which can be below 0 or above 23."""

    def __init__(self, rng):
        self._rng = rng
        first = rng.randrange(24)
        span = rng.choice([5, 18])
        others = [first + rng.randint(0, span) for _ in range(rng.randint(1, 2))]
        self.hours = dict(zip("abc", [first, *others], strict=False))
        self.family = family_at(self.hours.values(), rng.randrange(24) if self.is_close() else first)
        self.runs = defaultdict(list)
        """The parents that have run in each round."""
        self.round_of = {}
        self.play(2 * DAY_US)

    def is_close(self):
        return max(self.hours.values()) - min(self.hours.values()) < 6

    def play(self, duration_us):
        from_us, until_us = self.family.now_us, self.family.now_us + duration_us
        for name, hour in self.hours.items():
            for day in range(-3, 40):
                if from_us < (tick := MIDNIGHT_US + day * DAY_US + hour * HOUR_US) <= until_us:
                    self.runs[day].append(name)
                    self.round_of[tick] = day
        self.family.play(until_us)

    def allows(self, name, hour):
        """Whether the manual keeps a parent in its round, and the round does not come close to the next."""
        distance, crosses_midnight = abs(hour - self.hours[name]), hour // 24 != self.hours[name] // 24
        hours = (self.hours | {name: hour}).values()
        return (distance < 6 if crosses_midnight else distance <= 12) and max(hours) - min(hours) <= 18

    def move(self, name, hour):
        leads = [(other - self.hours[name], other - hour) for other in self.hours.values()]
        is_reordered = any(old and old * new <= 0 and max(abs(old), abs(new)) >= 6 for old, new in leads)
        self.hours[name] = hour
        assert edit(self.family, name, hour) == is_reordered

    def change(self, original):
        """Move a parent, swap the hours of two, or restore one."""
        name, other = self._rng.sample(sorted(self.hours), 2)
        moves = self._rng.choice(
            [
                {name: self.hours[name] + self._rng.randint(-12, 12)},
                {name: self.hours[other], other: self.hours[name]},
                {name: original[name]},
            ]
        )
        for parent, hour in moves.items():
            if self.allows(parent, hour):
                self.move(parent, hour)


@pytest.mark.expensive
@pytest.mark.parametrize("seed", range(40))
def test_the_child_starts_in_each_round_whose_parents_have_run_despite_random_edits(seed):
    rng = random.Random(seed)
    plan = Plan(rng)
    original = dict(plan.hours)
    for _ in range(6):
        plan.play(rng.randrange(48) * HOUR_US)
        plan.change(original)
    plan.play(2 * DAY_US)

    starts = Counter(plan.round_of[tick] for tick, _ in plan.family.starts)
    for day, names in plan.runs.items():
        complete_sets = min(names.count(name) for name in plan.hours)  # 0 if an edit has moved a time into the past
        assert min(1, complete_sets) <= starts[day] <= complete_sets, (day, names)
