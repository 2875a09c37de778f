"""A run that was due during an outage is missed if a blackout keeps it from catching up."""

import pytest

from tests.unit.core.desk import Desk


@pytest.mark.parametrize("standalone", [False, True])
@pytest.mark.parametrize(("due", "events"), [("46 0", ["missed"]), ("5 1", [])], ids=["before it", "within it"])
def test_only_a_time_before_the_blackout_is_missed(due, events, standalone):
    desk = Desk()
    desk.put("job", f"{due} * * * *", blackout=("08:01-08:02",), standalone=standalone)
    desk.advance_to(36)
    desk.crash(45)
    desk.succeed_until(130)
    assert (desk.times(), desk.events(), desk.needs_attention()) == ([], events, bool(events))
