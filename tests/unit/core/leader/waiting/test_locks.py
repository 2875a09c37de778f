"""Jobs with the same lock never run together: which runs wait, for how long, and in which order they start."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.state.lock_queue import WAITING_MAX
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.reasons import NO_MATCH
from meshcron.errors import Conflict
from tests.unit.core.lab import Lab

WAITS = "armed", "waiting for lock db"
HELD = "lock db was held by backup on one"


@pytest.fixture
def lab() -> Lab:
    """An agent whose job `backup` holds the lock `db` from second 10 until the test ends its run."""
    lab = Lab().start()
    lab.put("backup", schedule="10 0 8 * * *", lock="db")
    lab.advance_to(11)
    assert lab.records("backup") == [(10, "running", "")]
    return lab


def end_of(lab: Lab, name: str, code: int = 0) -> None:
    """End the running executions of a job."""
    for one in lab.executions(name):
        if one.id in lab.running:
            lab.end(one.id, code)
    lab.advance(0.2)


def test_a_run_waits_for_a_lock_that_another_job_holds_and_starts_when_it_is_free(lab: Lab) -> None:
    """The waiting run starts as soon as the lock is released, and keeps its scheduled time."""
    lab.put("report", schedule="20 0 8 * * *", lock="db")
    lab.advance_to(40)
    assert lab.records("report") == [(20, *WAITS)]
    end_of(lab, "backup")
    assert lab.records("report") == [(20, "running", "")]


def test_jobs_with_other_locks_or_none_do_not_wait(lab: Lab) -> None:
    lab.put("other", schedule="20 0 8 * * *", lock="files")
    lab.put("free", schedule="20 0 8 * * *")
    lab.advance_to(21)
    assert lab.records("other") == lab.records("free") == [(20, "running", "")]


def test_a_run_that_waits_too_long_for_a_lock_is_skipped(lab: Lab) -> None:
    """The `start_deadline` counts from when the run was due. The recorded reason names the lock holder."""
    lab.put("report", schedule="20 0 8 * * *", lock="db", start_deadline_us=60 * SECOND_US)
    lab.advance_to(79.9)
    assert lab.records("report") == [(20, *WAITS)]
    lab.advance_to(80.1)
    assert lab.records("report") == [(20, "skipped", HELD)]
    end_of(lab, "backup")
    assert lab.records("report") == [(20, "skipped", HELD)]


def test_waiting_runs_get_the_lock_in_the_order_in_which_they_were_due(lab: Lab) -> None:
    """Neither the order in which the jobs were created nor an edit changes the order."""
    for name, second in (("third", 40), ("first", 20), ("second", 30)):
        lab.put(name, schedule=f"{second} 0 8 * * *", lock="db")
    lab.advance_to(50)
    lab.put("third", schedule="40 0 8 * * *", lock="db", command="edited")
    order = []
    while lab.running:
        order += (running := [lab.launches[id_].env["MESHCRON_JOB"] for id_ in lab.running])
        end_of(lab, running[0])
    assert order == ["backup", "first", "second", "third"]


def test_a_job_cannot_pass_its_lock_to_its_own_queued_run_ahead_of_an_earlier_run() -> None:
    """A job holds a lock, and its next run is queued. Another job has waited longer for the same lock, so it gets the
    lock first."""
    lab = Lab().start()
    lab.put("often", schedule="10,30 0 8 * * *", lock="db", concurrency="queue")
    lab.put("report", schedule="20 0 8 * * *", lock="db")
    lab.advance_to(35)
    end_of(lab, "often")
    assert (lab.records("report"), lab.records("often")) == ([(20, "running", "")], [(10, "success", ""), (30, *WAITS)])
    end_of(lab, "report")
    assert lab.records("often")[-1] == (30, "running", "")


def test_two_jobs_with_one_lock_that_are_due_together_run_in_sequence() -> None:
    """The leader proposes both runs in one entry. When the entry is applied, only one run is armed, and the other waits
    for the lock."""
    lab = Lab().start()
    for name in ("a", "b"):
        lab.put(name, schedule="10 0 8 * * *", lock="db")
    lab.advance_to(9)
    assert sorted([*lab.records("a"), *lab.records("b")]) == [(10, "armed", "")]
    lab.advance_to(12)
    assert len(lab.running) == 1
    lab.end_all()
    lab.advance(0.2)
    assert sorted([*lab.records("a"), *lab.records("b")]) == [(10, "running", ""), (10, "success", "")]


def test_a_run_keeps_its_lock_between_two_attempts() -> None:
    """The retry does not wait for the lock, and other jobs wait until the retry has ended."""
    lab = Lab().start()
    lab.put("backup", schedule="10 0 8 * * *", lock="db", retries=1, retry_delay_us=30 * SECOND_US)
    lab.put("report", schedule="20 0 8 * * *", lock="db")
    lab.advance_to(11)
    end_of(lab, "backup", code=1)
    lab.advance_to(39)
    assert lab.records("report") == [(20, *WAITS)]
    lab.advance_to(42)
    assert lab.records("backup") == [(10, "failed", "exit code 1"), (10, "running", "")]
    end_of(lab, "backup")
    assert lab.records("report") == [(20, "running", "")]


@pytest.mark.parametrize("change", ["edited", "deleted"])
def test_a_run_keeps_its_lock_when_its_job_is_edited_or_deleted(lab: Lab, change: str) -> None:
    """The lock belongs to the run, so a change of the job affects only later runs."""
    lab.put("report", schedule="20 0 8 * * *", lock="db", start_deadline_us=60 * SECOND_US)
    (open_id,) = lab.running
    if change == "edited":
        lab.put("backup", schedule="10 0 8 * * *", lock="files")
    else:
        lab.ask(commands.DeleteJob("backup"))
    lab.advance_to(30)
    assert lab.records("report") == [(20, *WAITS)]
    lab.end(open_id)
    lab.advance(0.2)
    assert lab.records("report") == [(20, "running", "")]


def test_a_waiting_run_starts_when_an_edit_removes_its_lock(lab: Lab) -> None:
    """A waiting run uses the current definition of its job."""
    lab.put("report", schedule="20 0 8 * * *", lock="db")
    lab.advance_to(30)
    lab.put("report", schedule="20 0 8 * * *")
    lab.advance(0.2)
    assert lab.records("report") == [(20, "running", "")]


def test_a_manual_run_waits_for_the_lock(lab: Lab) -> None:
    """The run keeps its ID, trigger and variables while it waits."""
    lab.put("report", schedule="@manually", lock="db")
    run_id = lab.run("report", env={"A": "1"})
    lab.advance(5)
    assert lab.records("report") == [(11, *WAITS)]
    end_of(lab, "backup")
    assert (lab.only("report").run_id, lab.only("report").env["A"]) == (run_id, "1")
    assert lab.only("report").trigger == "manual"


def test_a_child_job_does_not_inherit_the_lock_of_its_parent() -> None:
    """A parent job, its child and a third job share a lock. When the parent ends, the third job gets the lock first,
    because it has waited longer than the child."""
    lab = Lab().start()
    lab.put("backup", schedule="10 0 8 * * *", lock="db")
    lab.put("check", schedule="@manually", lock="db", parent_jobs=("backup",))
    lab.put("report", schedule="12 0 8 * * *", lock="db")
    lab.advance_to(15)
    end_of(lab, "backup")
    assert (len(lab.records("report")), lab.records("check")) == (1, [(15, *WAITS)])  # due later
    end_of(lab, "report")
    assert [one.trigger for one in lab.executions("check")] == ["parent"]


def test_the_lock_holder_and_the_waiting_runs_survive_a_restart(lab: Lab) -> None:
    lab.put("report", schedule="20 0 8 * * *", lock="db", start_deadline_us=60 * SECOND_US)
    lab.put("more", schedule="21 0 8 * * *", lock="db")
    lab.advance_to(30)
    lab.crash(seconds_down=3)
    lab.advance_to(81)
    assert (lab.records("report"), lab.records("more")) == ([(20, "skipped", HELD)], [(21, *WAITS)])
    end_of(lab, "backup")
    assert lab.records("more") == [(21, "running", "")]


def test_a_run_that_waits_for_a_lock_can_be_stopped(lab: Lab) -> None:
    """The stopped run never starts, and the next waiting run gets the lock."""
    lab.put("report", schedule="@manually", lock="db")
    lab.put("more", schedule="@manually", lock="db")
    run_id = lab.run("report")
    lab.run("more")
    lab.ask(commands.StopRun(run_id))
    end_of(lab, "backup")
    assert [status for _, status, _ in lab.records("report")] == ["skipped"]
    assert [status for _, status, _ in lab.records("more")] == ["running"]


@pytest.mark.parametrize("policy", ["forbid", "queue", "replace"])
def test_only_one_run_waits_for_a_lock_if_the_job_disallows_overlap(lab: Lab, policy: str) -> None:
    """Later ticks are skipped and a manual run is rejected, because the waiting run will do their work."""
    lab.put("report", schedule="20,30,40 0 8 * * *", lock="db", concurrency=policy)
    lab.advance_to(50)
    waits = "overlap: one run waits already"
    assert lab.records("report") == [(20, *WAITS), (30, "skipped", waits), (40, "skipped", waits)]
    assert isinstance(lab.ask(commands.RunJob("report")), Conflict)
    end_of(lab, "backup")
    assert min(lab.records("report")) == (20, "running", "")


def test_up_to_a_hundred_runs_wait_for_a_lock_if_the_job_allows_overlap(lab: Lab) -> None:
    """Further ticks are skipped. The waiting runs start one at a time, because they share the lock."""
    lab.put("report", schedule="* * * * * *", lock="db")
    lab.advance_to(11 + WAITING_MAX + 5)
    skipped = lab.records("report")[WAITING_MAX:]
    assert {reason for _, _, reason in skipped} == {"overlap: 100 runs wait for the lock already"}
    end_of(lab, "backup")
    assert len(lab.running) == 1
    assert min(lab.records("report"))[:2] == (12, "running")


def test_waiting_for_a_lock_causes_no_busy_loop(lab: Lab) -> None:
    lab.put("report", schedule="20 0 8 * * *", lock="db")
    lab.advance_to(21)
    wakes = lab.wakes
    lab.advance(100)
    assert lab.wakes - wakes < 250


@pytest.mark.parametrize(("role", "result"), [("web", ("running", "")), ("db", ("skipped", NO_MATCH))])
def test_a_waiting_reboot_run_is_skipped_if_its_job_is_moved_to_other_machines(role: str, result: object) -> None:
    lab = Lab().start()
    lab.put("holder", "@manually", lock="disk")
    lab.put(schedule="@reboot", lock="disk", tags={"role": "web"})
    lab.run("holder")
    lab.crash(1).advance(5)
    assert lab.only().status == "armed"
    lab.put(schedule="@reboot", lock="disk", tags={"role": role}, command="edited")
    lab.end_all()
    lab.advance(5)
    assert lab.records()[0][1:] == result
