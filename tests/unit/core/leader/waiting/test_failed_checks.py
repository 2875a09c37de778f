"""When the leader gives up a run whose `only_if` check has failed."""

from meshcron.domain.constants import SECOND_US
from tests.unit.core.desk import Desk, minutely


def end_next(desk, code):
    """End the only process, which is a check or the job's command."""
    [execution_id] = desk.running
    desk.end(execution_id, code)
    desk.advance(0.5)


def test_a_scheduled_run_does_not_wait_for_its_check_with_catch_up_skip():
    desk = Desk()
    desk.put("job", minutely(10), only_if="mounted", catch_up="skip")
    desk.advance_to(11)
    end_next(desk, 1)
    desk.advance_to(20)
    assert desk.records() == [(10, "skipped", "gave up waiting for only_if (exit code 1: said so): catch_up is skip")]


def test_a_retry_whose_check_answers_no_leaves_the_job_failing():
    desk = Desk()
    desk.put("job", minutely(10), only_if="needed", otherwise="skip", retries=1, retry_delay_us=5 * SECOND_US)
    desk.advance_to(11)
    end_next(desk, 0)
    end_next(desk, 7)
    desk.advance_to(19)
    end_next(desk, 1)
    desk.advance_to(30)
    reason = "gave up waiting for only_if (exit code 1: said so): otherwise is skip"
    assert desk.records()[-1] == (10, "skipped", reason)
    assert (desk.needs_attention(), desk.events()) == (True, ["failure"])
