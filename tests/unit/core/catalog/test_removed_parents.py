"""Whether a child starts when an edit removes one of its parents. A minute stands for a day."""

import pytest

from meshcron.domain.constants import SECOND_US
from tests.unit.core.desk import Desk, minutely


def family(**schedules):
    desk = Desk()
    for name, schedule in schedules.items():
        desk.put(name, schedule)
    desk.put("child", "@manually", parent_jobs=tuple(schedules), start_deadline_us=5 * SECOND_US)
    return desk


def keep(desk, parents, **more):
    desk.edit("child", parent_jobs=tuple(parents), **more)
    desk.advance(1)


@pytest.mark.parametrize(("parents", "time"), [("a", 10), ("b", 20), ("ab", 20)])
def test_the_child_starts_once_with_the_variables_of_a_parent_that_remains(parents, time):
    desk = family(a=minutely(10), b=minutely(20), c=minutely(40))
    desk.succeed_until(35)
    keep(desk, parents)
    keep(desk, parents[0])
    desk.succeed_until(60)
    [parent], [child] = desk.processes(parents[-1]), desk.processes("child")
    assert (desk.times("child"), child.env["MESHCRON_PARENT_RUN"]) == ([time], parent.env["MESHCRON_RUN"])


def test_the_child_starts_when_the_last_parent_without_a_result_is_removed():
    desk = family(a=minutely(10), b=minutely(20), c=minutely(30))
    desk.finish("a", at=11)
    desk.finish("b", code=1, at=21)
    keep(desk, "ab")
    assert desk.times("child") == []
    keep(desk, "a")
    assert desk.times("child") == [10]


def test_a_parent_that_replaces_another_is_awaited():
    desk = family(a=minutely(10), b=minutely(20))
    desk.put("c", minutely(30))
    desk.succeed_until(15)
    keep(desk, "ac")
    desk.succeed_until(60)
    assert desk.times("child") == [30]


@pytest.mark.parametrize("more", [{"disabled": True}, {"when": "failure"}, {"on_parent": True}])
def test_the_child_does_not_start_if_the_edit_asks_for_other_results(more):
    desk = family(a=minutely(10), b=minutely(20))
    desk.succeed_until(15)
    keep(desk, "a", **more)
    assert desk.times("child") == []


@pytest.mark.parametrize(("schedule", "failure"), [(minutely(10), 71), ("10,15 * * * * *", 16)])
def test_the_child_does_not_start_with_a_result_that_a_failure_has_followed(schedule, failure):
    desk = family(a=schedule, b=minutely(20))
    desk.edit("b", disabled=True)
    desk.finish("a", at=11)
    desk.finish("a", code=1, at=failure)
    keep(desk, "a")
    assert desk.times("child") == []


def test_the_child_waits_for_a_newer_run_of_the_parent_that_remains():
    desk = family(a="10,15 * * * * *", b=minutely(20))
    desk.finish("a", at=11)
    desk.advance_to(16)
    keep(desk, "a")
    desk.succeed_until(30)
    assert desk.times("child") == [15]
