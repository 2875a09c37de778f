"""A user repeats one parent, and later both. The child starts once, after both. A minute stands for a day."""

import pytest

from tests.unit.core.desk import Desk, minutely


def with_unused_repeat(parents):
    """The child of `a` and `b` has run for the first minute, and `a` has been repeated since."""
    desk = Desk()
    for name, after in parents.items():
        if isinstance(after, int):
            desk.put(name, minutely(after))
        else:
            desk.put(name, "@manually", parent_jobs=(after,))
    desk.put("child", "@manually", parent_jobs=("a", "b"))
    desk.succeed_until(25)
    desk.repeat(10, "a")
    desk.succeed_until(30)
    assert len(desk.times("child")) == 1
    return desk


@pytest.mark.parametrize(
    ("parents", "repeats"),
    [
        ({"a": 10, "b": 20}, {"a": 10, "b": 20}),
        ({"root": 10, "a": "root", "b": 20}, {"root": 10, "b": 20}),
        ({"root": 10, "middle": "root", "a": "middle", "b": 20}, {"root": 10, "b": 20}),
        ({"root": 10, "middle": "root", "a": "middle", "b": "root"}, {"root": 10}),
    ],
)
def test_the_child_waits_for_a_requested_repeat(parents, repeats):
    desk = with_unused_repeat(parents)
    for name, time in repeats.items():
        desk.repeat(time, name)
    desk.advance(1)
    if "b" not in repeats:
        desk.finish("root")
    desk.finish("b")
    assert len(desk.times("child")) == 1
    desk.succeed_until(40)
    assert [process.env["MESHCRON_PARENT"] for process in desk.processes("child")][1:] == ["a"]


@pytest.mark.parametrize("change", [{"disabled": True}, {"when": "failure"}])
def test_the_child_does_not_wait_for_a_repeat_that_cannot_reach_its_parent(change):
    desk = with_unused_repeat({"root": 10, "a": "root", "b": 20})
    desk.edit("a", **change)
    desk.repeat(10, "root")
    desk.repeat(20, "b")
    desk.finish("b", at=32)
    assert desk.times("child") == [20, 20]
