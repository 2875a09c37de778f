"""Standalone jobs, checks, retries and commands on a machine where only the kept slots are free."""

from __future__ import annotations

from collections import Counter

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.reasons import OVERLAP
from tests.unit.core.lab import Lab


def launched(lab: Lab) -> Counter[str]:
    return Counter(one.env["MESHCRON_JOB"] for one in lab.launches.values())


def with_hanging_job(slots: int = 16) -> Lab:
    """Return a lab in which the standalone job `hang` has all slots that are not kept."""
    lab = Lab(slots=slots).start()
    lab.put("hang", standalone=True)
    lab.advance(slots + 5)
    assert launched(lab) == {"hang": slots - slots // 8}
    return lab


def test_a_blocked_standalone_job_is_logged_and_wakes_the_agent_no_more_often_than_one_long_run() -> None:
    blocked, usual = with_hanging_job(), Lab().start()
    usual.put("yearly", "@yearly", standalone=True)
    usual.run("yearly")
    usual.advance(21)
    for lab in (blocked, usual):
        lab.wakes = 0
        lab.advance(60)
    assert blocked.alarms == ["slots"]
    assert blocked.wakes <= usual.wakes + 1


def test_a_standalone_job_that_forbids_overlap_still_records_its_skipped_runs() -> None:
    lab = with_hanging_job()
    lab.put("single", standalone=True, concurrency="forbid")
    lab.advance(5)
    assert launched(lab)["single"] == 1
    assert {reason for _, status, reason in lab.records("single") if status == "skipped"} == {OVERLAP}


def test_a_renamed_standalone_job_stays_blocked_and_is_named_by_its_new_name() -> None:
    lab = with_hanging_job()
    lab.ask(commands.RenameJob("hang", "sync"))
    lab.advance(5)
    assert launched(lab) == {"hang": 14}
    assert lab.agent.runner.slots.shortage_note() == "; sync has the most slots (14 of 16)"


def test_a_retry_takes_a_kept_slot_only_if_its_job_has_no_other_slot() -> None:
    lab = with_hanging_job()
    lab.put("flaky", "@manually", retries=1, retry_delay_us=SECOND_US)
    lab.run("flaky")
    lab.run("flaky")
    lab.end(lab.executions("flaky")[0].id, 1)
    lab.advance(5)
    assert [(one.attempt, one.status) for one in lab.executions("flaky")] == [
        (1, "failed"),
        (1, "running"),
        (2, "armed"),
    ]
    lab.end(lab.executions("flaky")[1].id)
    assert launched(lab)["flaky"] == 3


def test_a_one_off_command_takes_a_kept_slot() -> None:
    lab = with_hanging_job()
    lab.put("exec-1", "@manually", listed=False)
    lab.run("exec-1")
    assert launched(lab) == {"hang": 14, "exec-1": 1}
