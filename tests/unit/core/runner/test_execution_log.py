"""The log line for an execution that has ended."""

from __future__ import annotations

from meshcron.domain.constants import SECOND_US
from tests.unit.core.lab import Lab


def started(**job):
    lab = Lab()
    lab.boot_start = 1
    lab.start().put(schedule="@manually", **job)
    lab.run()
    lab.advance(1)
    return lab


def logged(lab):
    return [(one.attempt, one.status.value, one.exit_code, one.signal) for one in lab.logged]


def test_each_attempt_is_logged_once_even_if_the_agent_restarts():
    lab = started(retries=1)
    lab.end(*lab.running, 3)
    lab.advance(60)
    lab.end(*lab.running, 0)
    lab.crash(1).advance(5)
    assert logged(lab) == [(1, "failed", 3, None), (2, "success", 0, None)]


def test_a_timeout_is_logged_with_its_signal_and_the_duration_of_its_record():
    lab = started(timeout_us=60 * SECOND_US)
    lab.advance(60)
    lab.end(*lab.running, None, signal=15)
    assert logged(lab) == [(1, "timeout", None, 15)]
    assert lab.logged[0].duration_us == lab.only().finished_wall_us - lab.only().started_wall_us


def test_a_lost_execution_is_logged_without_a_duration():
    lab = started()
    lab.running.clear()
    lab.crash(1).advance(5)
    assert (logged(lab), lab.logged[0].duration_us) == ([(1, "lost", None, None)], None)


def test_a_condition_that_does_not_hold_is_not_logged_as_a_failure():
    lab = started(only_if="on_ac_power")
    [check] = lab.running
    lab.end(check, 1)
    assert logged(lab) == []


def test_a_reboot_is_logged_only_when_its_result_is_final():
    lab = started(reboots=True)
    lab.end(*lab.running, None, signal=15)
    lab.crash(1).advance(2)
    assert logged(lab) == []
    lab.boot_start = lab.incarnation + 1
    lab.crash(30).advance(2)
    assert logged(lab) == [(1, "success", None, None)]
