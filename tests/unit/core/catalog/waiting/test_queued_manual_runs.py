"""A manual run waits for the previous run of its job without a deadline, also if the job has conditions."""

import pytest

from meshcron.domain.constants import SECOND_US
from tests.unit.core.desk import Desk


def queued_for_40_seconds(desk, **options):
    """A manual run is queued behind another for longer than its start deadline of 25 s."""
    desk.put("job", "@manually", concurrency="queue", start_deadline_us=25 * SECOND_US, **options)
    desk.run()
    desk.advance(1)
    desk.run()
    desk.advance(40)


@pytest.mark.parametrize("options", [{}, {"wake": True}, {"max_parallel": 1}], ids=["plain", "wake", "rollout"])
def test_a_manual_run_starts_after_a_queue_that_outlasts_its_start_deadline(options):
    desk = Desk()
    queued_for_40_seconds(desk, **options)
    desk.finish()
    desk.advance(2)
    assert (len(desk.processes()), desk.events()) == (2, [])


def test_the_deadline_for_its_conditions_begins_when_it_leaves_the_queue():
    desk = Desk()
    queued_for_40_seconds(desk)
    desk.edit(needs=("nas",))
    desk.finish()
    desk.advance(23)
    assert len(desk.agent.state.waiting) == 1
    desk.advance(5)
    assert (len(desk.agent.state.waiting), len(desk.processes()), desk.events()) == (0, 1, ["missed"])


def test_the_time_in_the_queue_does_not_count_for_a_job_that_wakes_its_machine():
    desk = Desk()
    queued_for_40_seconds(desk, wake=True)
    desk.finish()
    desk.advance(2)
    assert len(desk.processes()) == 2
