"""A child job waits for the end of a pause that covers all of its machines."""

import pytest

from meshcron.domain import commands
from tests.unit.core.desk import Desk, minutely
from tests.unit.core.disk import second


@pytest.mark.parametrize(("options", "times"), [({}, [10]), ({"on_parent": True}, [10]), ({"catch_up": "skip"}, [])])
@pytest.mark.slow
def test_a_child_starts_after_the_pause_that_began_during_its_parent(options, times):
    desk = Desk()
    desk.put("job", minutely(10))
    desk.put("child", "@manually", parent_jobs=("job",), **options)
    desk.advance_to(11)
    desk.ask(commands.SetPaused(paused=True, until_wall_us=second(7210), tag="role=web"))
    desk.finish()
    desk.advance_to(7200)
    assert (desk.times("child"), desk.events("child"), desk.needs_attention("child")) == ([], [], False)
    desk.ask(commands.SetPaused(paused=False, tag="role=web"))
    desk.succeed_until(7205)
    assert (desk.times("child"), desk.events("child"), desk.needs_attention("child")) == (times, [], False)
