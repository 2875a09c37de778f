"""Runs that wait for offline machines in the catalog. Each has its own row and one history record."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.waiting import store
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import AWAITS_AGENT, Trigger, execution_id
from meshcron.formats import entries
from meshcron.formats.messages import AGENT_WAS_AWAY
from meshcron.formats.pending import WaitingRun
from tests.unit.core.book import Book
from tests.unit.core.disk import CLUSTER, member, second

LATER = "agent down: a later run makes up for it"


def opened(**fields: object) -> Book:
    """Return a cluster with two members and one job, whose cursor is at second 0."""
    book = Book(members=2)
    book.put(**{"start_deadline_us": 60 * SECOND_US, **fields})
    return book


def miss(book: Book, tick: int, **how: object) -> None:
    """Launch a tick on the first member while the second member is offline."""
    book.launch(tick, down=(2,), **how)


def waiting(book: Book) -> list[WaitingRun]:
    return [row for row in book.waiting if row.kind == "away"]


def test_a_run_for_an_offline_machine_is_skipped_if_catching_up_is_disabled() -> None:
    """A run does not wait for an offline machine if its job has `catch_up: skip`. It is skipped with
    the reason `agent down`."""
    book = opened(catch_up="skip")
    miss(book, 1)
    assert waiting(book) == []
    assert sorted(book.records) == [(1, "armed", ""), (1, "skipped", "agent down")]


def test_a_run_that_waits_for_an_offline_machine_keeps_its_id_when_it_starts() -> None:
    """A run waits for an offline machine, and already has a record. When the machine is back, the run starts once, and
    uses that record instead of a new one."""
    book = opened()
    miss(book, 1)
    (row,) = waiting(book)
    run_id = f"{book.uid()}-0-{second(1) // SECOND_US}"
    id_ = execution_id(CLUSTER, run_id, member(2).node_id, 1)
    assert (row.key, row.run_id, row.trigger, row.node_id) == (f"away|{id_}", run_id, "catch_up", member(2).node_id)
    assert sorted(book.records) == [(1, "armed", ""), (1, "armed", AWAITS_AGENT)]
    # While the run waits, only the execution on the other machine is open.
    assert len(book.state.open) == 1
    assert book.state.waits_for(book.uid()) == [member(2).name]
    book.restart()
    assert len(book.state.open) == 1
    started = book.launch_pending(row.key, targets=(2,))
    assert [(one.id, one.agent, one.reason) for one in started.opened] == [(id_, member(2).name, "")]
    assert waiting(book) == []
    assert book.launch(9, moves=False, pending_key=row.key, targets=(2,)).opened == []
    assert book.records == [(1, "armed", ""), (1, "armed", "")]


def test_giving_up_on_a_waiting_run_changes_its_record_to_skipped() -> None:
    book = opened()
    miss(book, 1)
    book.launch_pending(waiting(book)[0].key, targets=(), reason="too late")
    assert sorted(book.records) == [(1, "armed", ""), (1, "skipped", "too late")]


def test_only_the_latest_run_waits_for_an_offline_machine() -> None:
    """A machine is offline, and a run waits for it. The job's next tick replaces that run, which is recorded as
    skipped."""
    book = opened()
    miss(book, 1)
    miss(book, 2)
    assert [row.scheduled_wall_us for row in waiting(book)] == [second(2)]
    # The waiting run is also replaced if the machine is back in time for the next tick.
    book.launch(3, targets=(1, 2))
    assert waiting(book) == []
    assert [one for one in book.records if one[1] == "skipped"] == [(1, "skipped", LATER), (2, "skipped", LATER)]


def test_a_long_outage_is_recorded_as_a_missed_deadline_once_per_deadline_period() -> None:
    """A job is due every 20 seconds, and its machine stays offline. Each tick replaces the previous waiting run, which
    is skipped. The job's `start_deadline` is one minute, so every third run gets that deadline as its reason."""
    book = opened()
    for tick in range(20, 181, 20):
        book.launch(tick, targets=(), down=(2,))
    late = "agent down for longer than start_deadline (1 min)"
    reasons = [reason for _, status, reason in sorted(book.records) if status == "skipped"]
    assert reasons == [LATER, LATER, late, LATER, LATER, late, LATER, LATER]


def test_a_waiting_run_is_skipped_when_the_next_run_starts_on_another_machine() -> None:
    """A job may run on either of two machines, and one of its runs waits for machine 2, which is offline. The next run
    is dispatched to machine 1, so the waiting run is skipped."""
    book = opened(tags={"role": "web:1"})
    book.launch(1, targets=(), down=(2,))
    book.launch(2, targets=(1,))
    assert waiting(book) == []
    assert sorted(book.records) == [(1, "skipped", LATER), (2, "armed", "")]


def test_a_job_that_catches_up_all_missed_runs_keeps_only_a_limited_number_waiting(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(store, "TICKS_MAX", 3)
    book = opened(catch_up="all")
    for tick in range(1, 6):
        miss(book, tick)
    assert sorted(row.scheduled_wall_us for row in waiting(book)) == [second(3), second(4), second(5)]


def test_the_number_of_manual_runs_that_wait_for_one_machine_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """A manual run replaces no earlier one, so the run beyond the limit is skipped."""
    monkeypatch.setattr(store, "TICKS_MAX", 2)
    book = opened(concurrency="allow", only_if="true")
    for tick in (1, 2, 3):
        book.launch(tick, trigger="manual", moves=False, run_id=f"{book.uid()}-m{tick}")
    assert sorted(row.scheduled_wall_us for row in waiting(book)) == [second(1), second(2)]
    assert sorted(book.records)[2:] == [(3, "skipped", "gave up waiting to start: too many runs are waiting")]


def test_the_total_number_of_waiting_runs_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """A run beyond the limit is skipped at once, with that reason."""
    monkeypatch.setattr(store, "WAITING_MAX", 2)
    book = opened(catch_up="all")
    for tick in range(1, 4):
        miss(book, tick)
    assert book.state.waiting_count == 2
    assert [one for one in book.records if one[1] == "skipped"] == [(3, "skipped", store.TOO_MANY)]


@pytest.mark.parametrize("trigger", ["manual", "reboot"])
def test_manual_and_reboot_runs_do_not_wait_for_an_offline_machine(trigger: Trigger) -> None:
    book = opened()
    miss(book, 1, trigger=trigger, moves=False)
    assert waiting(book) == []


def test_a_catch_up_run_does_not_overlap_another_run_if_the_job_forbids_overlap() -> None:
    """A machine comes back online, and has a missed run to catch up. A later run of the same job is in progress on
    another machine. The missed run starts only after that run has ended."""
    book = opened(concurrency="forbid")
    miss(book, 1)
    (row,) = waiting(book)
    first = next(iter(book.state.open.values()))
    book.end(first)
    book.launch(2, targets=(1,))
    assert book.launch_pending(row.key, targets=(2,)).opened == []
    book.end(next(iter(book.state.open.values())))
    assert len(book.launch_pending(row.key, targets=(2,)).opened) == 1


def test_a_dispatched_run_is_caught_up_if_its_machine_was_off_when_it_was_due() -> None:
    """A run is dispatched to a machine, which is switched off before it can start the run. That attempt is recorded as
    skipped, and a second attempt waits for the machine."""
    book = opened()
    book.launch(1, targets=(2,))
    (first,) = book.state.open.values()
    book.end(first, "skipped", at=50, reason=AGENT_WAS_AWAY)
    (row,) = waiting(book)
    assert (row.attempt, row.key) == (2, f"away|{execution_id(CLUSTER, first.run_id, first.node_id, 2)}")
    assert sorted(book.records) == [(1, "armed", AWAITS_AGENT), (1, "skipped", AGENT_WAS_AWAY)]


def test_a_dispatched_run_is_skipped_if_its_machine_is_off_past_the_start_deadline() -> None:
    """A run is dispatched to a machine, which is off for longer than the job's `start_deadline`. The run is skipped,
    and the reason names that setting and its value."""
    book = opened()
    book.launch(1, targets=(2,))
    (first,) = book.state.open.values()
    book.end(first, "skipped", at=61, reason=AGENT_WAS_AWAY)
    assert book.records == [(1, "skipped", "agent down for longer than start_deadline (1 min)")]


def test_a_lost_run_is_caught_up_if_its_machine_reports_that_it_never_started() -> None:
    """A machine is silent for so long that its execution is marked as `lost`. It then reports that the execution never
    started. The run waits to catch up, and does not count as an error."""
    book = opened()
    book.launch(1, targets=(2,))
    (first,) = book.state.open.values()
    book.end(first, "lost", reason="its agent is gone")
    book.end(first, "skipped", reason=AGENT_WAS_AWAY)
    assert [row.attempt for row in waiting(book)] == [2]
    assert book.state.jobs[book.uid()].error_count == 0


def test_removing_a_machine_skips_its_waiting_runs() -> None:
    book = opened()
    miss(book, 1)
    book.apply(entries.MemberRemove(2, second(5)))
    assert waiting(book) == []
    assert (1, "skipped", "its agent was removed") in book.records


def test_disabling_a_job_skips_its_waiting_runs() -> None:
    book = opened()
    miss(book, 1)
    book.put(cursor=1, disabled=True)
    assert waiting(book) == []
    assert (1, "skipped", "stopped") in book.records


def test_deleting_a_job_removes_its_waiting_runs_and_records() -> None:
    book = opened()
    miss(book, 1)
    book.end(next(iter(book.state.open.values())))
    state = book.state.jobs[book.uid()]
    book.apply(entries.JobDelete(state.uid, state.revision))
    assert book.records == []
    assert book.pending == {}


def test_a_run_waiting_for_an_offline_machine_can_be_stopped() -> None:
    book = opened()
    miss(book, 1)
    (row,) = waiting(book)
    book.apply(entries.StopEntry((row.key.removeprefix("away|"),), (), kill=True))
    assert waiting(book) == []
    assert (1, "skipped", "stopped") in book.records


def test_a_waiting_child_run_keeps_its_parent_variables_across_a_restart() -> None:
    book = opened()
    miss(book, 1, trigger="parent", moves=False, env={"MESHCRON_PARENT": "dump"})
    book.restart()
    (started,) = book.launch_pending(waiting(book)[0].key, targets=(2,)).opened
    assert (started.trigger, started.env) == ("parent", {"MESHCRON_PARENT": "dump"})


def test_a_catch_up_run_takes_its_lock_only_when_it_starts() -> None:
    """The lock stays free while the run waits for its machine."""
    book = opened(lock="db")
    book.launch(1, targets=(), down=(2,))
    assert book.state.locks.holders == {}
    (row,) = waiting(book)
    book.launch_pending(row.key, targets=(2,))
    assert book.state.locks.holders["db"].run_id == row.run_id
    book.end(next(iter(book.state.open.values())))
    assert book.state.locks.holders == {}
