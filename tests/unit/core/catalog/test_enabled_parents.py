"""A parent that is disabled and enabled again does not shift the rounds of a child with several parents."""

import pytest

from meshcron.domain import commands
from tests.unit.core.desk import Desk, minutely


def chain(a_second):
    """Parent `b` runs at second 20 of each minute. The first round is complete."""
    desk = Desk()
    desk.put("a", minutely(a_second))
    desk.put("b", minutely(20))
    desk.put("child", "@manually", parent_jobs=("a", "b"))
    desk.succeed_until(55)
    return desk


@pytest.mark.parametrize(
    ("a_second", "enabled_at", "times"),
    [
        (40, 90, [40, 100, 160, 220, 280]),
        (40, 110, [40, 160, 220, 280]),
        (40, 210, [40, 220, 280]),
        (40, 230, [40, 280]),
        (10, 60, [20, 80, 140, 200, 260]),
        (10, 75, [20, 140, 200, 260]),
        (10, 90, [20, 140, 200, 260]),
        (10, 135, [20, 200, 260]),
        (20, 90, [20, 140, 200, 260]),
    ],
)
def test_the_child_runs_in_each_round_in_which_both_parents_ran(a_second, enabled_at, times):
    desk = chain(a_second)
    desk.edit("a", disabled=True)
    desk.succeed_until(enabled_at)
    desk.edit("a", disabled=False)
    desk.succeed_until(290)
    assert desk.times("child") == times


def test_a_parent_that_is_renamed_while_it_is_disabled_takes_part():
    desk = chain(40)
    desk.edit("a", disabled=True)
    desk.succeed_until(90)
    desk.ask(commands.RenameJob("a", "new"))
    desk.ask(commands.RenameJob("b", "other"))
    desk.edit("new", disabled=False)
    desk.succeed_until(170)
    assert desk.times("child") == [40, 100, 160]
