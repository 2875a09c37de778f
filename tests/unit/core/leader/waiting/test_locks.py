"""Jobs with the same lock never run together: who waits, for how long, and who is next."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.state.lock_queue import WAITING_MAX
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.errors import Conflict
from tests.unit.core.lab import Lab

WAITS = "armed", "waiting for lock db"
HELD = "lock db was held by backup on one"


@pytest.fixture
def lab() -> Lab:
    """A job that holds the lock `db` from second 10 on, and does not end by itself."""
    lab = Lab().start()
    lab.put("backup", schedule="10 0 8 * * *", lock="db")
    lab.advance_to(11)
    assert lab.records("backup") == [(10, "running", "")]
    return lab


def end_of(lab: Lab, name: str, code: int = 0) -> None:
    """End what runs of a job."""
    for one in lab.executions(name):
        if one.id in lab.running:
            lab.end(one.id, code)
    lab.advance(0.2)


def test_another_job_waits_and_starts_when_the_lock_is_free(lab: Lab) -> None:
    """It starts at once, under its own tick."""
    lab.put("report", schedule="20 0 8 * * *", lock="db")
    lab.advance_to(40)
    assert lab.records("report") == [(20, *WAITS)]
    end_of(lab, "backup")
    assert lab.records("report") == [(20, "running", "")]


def test_jobs_with_other_locks_or_none_do_not_wait(lab: Lab) -> None:
    """A lock is only between those that name it."""
    lab.put("other", schedule="20 0 8 * * *", lock="files")
    lab.put("free", schedule="20 0 8 * * *")
    lab.advance_to(21)
    assert lab.records("other") == lab.records("free") == [(20, "running", "")]


def test_who_waits_for_too_long_is_skipped_and_told_for_whom(lab: Lab) -> None:
    """The job's `start_deadline` counts from when it was due."""
    lab.put("report", schedule="20 0 8 * * *", lock="db", start_deadline_us=60 * SECOND_US)
    lab.advance_to(79.9)
    assert lab.records("report") == [(20, *WAITS)]
    lab.advance_to(80.1)
    assert lab.records("report") == [(20, "skipped", HELD)]
    end_of(lab, "backup")
    assert lab.records("report") == [(20, "skipped", HELD)]


def test_the_first_that_was_due_is_the_next(lab: Lab) -> None:
    """Whatever was asked of the others meanwhile."""
    for name, second in (("third", 40), ("first", 20), ("second", 30)):
        lab.put(name, schedule=f"{second} 0 8 * * *", lock="db")
    lab.advance_to(50)
    lab.put("third", schedule="40 0 8 * * *", lock="db", command="edited")
    order = []
    while lab.running:
        order += (running := [lab.launches[id_].env["MESHCRON_JOB"] for id_ in lab.running])
        end_of(lab, running[0])
    assert order == ["backup", "first", "second", "third"]


def test_a_job_that_queues_behind_itself_lets_others_in() -> None:
    """Its next run was due after the other job's."""
    lab = Lab().start()
    lab.put("often", schedule="10,30 0 8 * * *", lock="db", concurrency="queue")
    lab.put("report", schedule="20 0 8 * * *", lock="db")
    lab.advance_to(35)
    end_of(lab, "often")
    assert (lab.records("report"), lab.records("often")) == ([(20, "running", "")], [(10, "success", ""), (30, *WAITS)])
    end_of(lab, "report")
    assert lab.records("often")[-1] == (30, "running", "")


def test_two_that_are_due_together_run_one_after_the_other() -> None:
    """Both would be armed ahead in one entry: the catalog lets one in."""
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
    """Its retry does not wait for the lock, and others wait for the retry."""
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
def test_a_run_keeps_its_lock_when_its_job_is(lab: Lab, change: str) -> None:
    """The lock belongs to the run: what the job says then is for the next one."""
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


def test_who_waits_and_loses_its_lock_by_an_edit_starts(lab: Lab) -> None:
    """It waits under its present definition."""
    lab.put("report", schedule="20 0 8 * * *", lock="db")
    lab.advance_to(30)
    lab.put("report", schedule="20 0 8 * * *")
    lab.advance(0.2)
    assert lab.records("report") == [(20, "running", "")]


def test_a_run_by_hand_waits_too(lab: Lab) -> None:
    """With its variables; it is the same run when it starts."""
    lab.put("report", schedule="@manually", lock="db")
    run_id = lab.run("report", env={"A": "1"})
    lab.advance(5)
    assert lab.records("report") == [(11, *WAITS)]
    end_of(lab, "backup")
    assert (lab.only("report").run_id, lab.only("report").env) == (run_id, {"A": "1"})
    assert lab.only("report").trigger == "manual"


def test_a_child_of_the_holder_starts_after_it() -> None:
    """Its parent's run is over when it is due, so the lock is free."""
    lab = Lab().start()
    lab.put("backup", schedule="10 0 8 * * *", lock="db")
    lab.put("check", schedule="@manually", lock="db", parent_jobs=("backup",))
    lab.put("report", schedule="12 0 8 * * *", lock="db")
    lab.advance_to(15)
    end_of(lab, "backup")
    assert (len(lab.records("report")), lab.records("check")) == (1, [(15, *WAITS)])  # due later
    end_of(lab, "report")
    assert [one.trigger for one in lab.executions("check")] == ["parent"]


def test_the_next_session_knows_who_holds_and_who_waits(lab: Lab) -> None:
    """All of it stands on the disk."""
    lab.put("report", schedule="20 0 8 * * *", lock="db", start_deadline_us=60 * SECOND_US)
    lab.put("more", schedule="21 0 8 * * *", lock="db")
    lab.advance_to(30)
    lab.crash(seconds_down=3)
    lab.advance_to(81)
    assert (lab.records("report"), lab.records("more")) == ([(20, "skipped", HELD)], [(21, *WAITS)])
    end_of(lab, "backup")
    assert lab.records("more") == [(21, "running", "")]


def test_a_run_that_waits_can_be_stopped(lab: Lab) -> None:
    """It never starts, and nobody waits for it."""
    lab.put("report", schedule="@manually", lock="db")
    lab.put("more", schedule="@manually", lock="db")
    run_id = lab.run("report")
    lab.run("more")
    lab.ask(commands.StopRun(run_id))
    end_of(lab, "backup")
    assert [status for _, status, _ in lab.records("report")] == ["skipped"]
    assert [status for _, status, _ in lab.records("more")] == ["running"]


@pytest.mark.parametrize("policy", ["forbid", "queue", "replace"])
def test_one_run_waits_where_runs_of_a_job_may_not_overlap(lab: Lab, policy: str) -> None:
    """The others are skipped: the one that waits does their work."""
    lab.put("report", schedule="20,30,40 0 8 * * *", lock="db", concurrency=policy)
    lab.advance_to(50)
    waits = "overlap: one run waits already"
    assert lab.records("report") == [(20, *WAITS), (30, "skipped", waits), (40, "skipped", waits)]
    assert isinstance(lab.ask(commands.RunJob("report")), Conflict)
    end_of(lab, "backup")
    assert min(lab.records("report")) == (20, "running", "")


def test_runs_that_may_overlap_all_wait_up_to_a_bound(lab: Lab) -> None:
    """With `allow` each of them counts. They run one after the other, for they share a lock."""
    lab.put("report", schedule="* * * * * *", lock="db")
    lab.advance_to(11 + WAITING_MAX + 5)
    skipped = lab.records("report")[WAITING_MAX:]
    assert {reason for _, _, reason in skipped} == {"overlap: 100 runs wait for the lock already"}
    end_of(lab, "backup")
    assert len(lab.running) == 1
    assert min(lab.records("report"))[:2] == (12, "running")


def test_an_agent_that_waits_for_a_lock_sleeps(lab: Lab) -> None:
    """What is in line costs nothing until the lock is free."""
    lab.put("report", schedule="20 0 8 * * *", lock="db")
    lab.advance_to(21)
    wakes = lab.wakes
    lab.advance(100)
    assert lab.wakes - wakes < 250


def test_locks_ask_for_a_newer_protocol() -> None:
    """An older agent would let the runs overlap."""
    lab = Lab(unasked=1).start()
    lab.put("plain")
    assert lab.agent.state.protocol == 1
    lab.put("locked", lock="db")
    assert lab.agent.state.protocol == 3
