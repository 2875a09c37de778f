"""A tick of a standalone `forbid` job that waits for another run is reported by its deadline."""

from meshcron.domain.constants import SECOND_US
from meshcron.domain.reasons import DELAYED_BY_PAST, OVERLAP
from tests.unit.core.desk import Desk, minutely

OPTIONS = {"standalone": True, "concurrency": "forbid", "start_deadline_us": 25 * SECOND_US}


def reasons(desk):
    return [one.reason for _, message in desk.notified if message.receiver == "hook" for one in message.notices]


def test_a_catch_up_behind_a_long_run_is_an_overlap_and_no_missing_report():
    desk = Desk()
    desk.put("job", minutely(10), **OPTIONS)
    desk.advance_to(55)
    desk.suspend(30)
    desk.advance_to(125)
    desk.succeed_until(140)
    assert desk.records() == [(10, "success", ""), (70, "skipped", OVERLAP), (130, "success", "")]
    assert reasons(desk) == ["still running on one"], "as without the suspend"


def test_a_tick_behind_a_long_repeat_is_missed_at_its_deadline():
    desk = Desk()
    desk.put("job", minutely(10), **OPTIONS)
    desk.succeed_until(60)
    desk.repeat(10)
    desk.advance_to(125)
    assert reasons(desk) == [DELAYED_BY_PAST]
