"""Runs that wait for machines which are down: each is a row of its own, with one record."""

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


def opened(protocol: int = 3, **fields: object) -> Book:
    """A cluster of two, and a job whose cursor stands at second 0."""
    book = Book(members=2)
    book.apply(entries.ProtocolVersion(protocol))
    book.put(**{"start_deadline_us": 60 * SECOND_US, **fields})
    return book


def miss(book: Book, tick: int, **how: object) -> None:
    """The first member runs a tick. The second one is down."""
    book.launch(tick, down=(2,), **how)


def waiting(book: Book) -> list[WaitingRun]:
    return [row for row in book.waiting if row.kind == "away"]


@pytest.mark.parametrize(("protocol", "catch_up"), [(2, "latest"), (3, "skip")])
def test_without_it_a_machine_that_is_down_skips_its_run(protocol: int, catch_up: str) -> None:
    """Before protocol 3, and for a job that wants nothing to be made up."""
    book = opened(protocol, catch_up=catch_up)
    miss(book, 1)
    assert waiting(book) == []
    assert sorted(book.records) == [(1, "armed", ""), (1, "skipped", "agent down")]


def test_a_run_waits_and_starts_once_under_its_own_id() -> None:
    """The record that says why it waits becomes that of the run. Only the run of the other machine is open."""
    book = opened()
    miss(book, 1)
    (row,) = waiting(book)
    run_id = f"{book.uid()}-0-{second(1) // SECOND_US}"
    id_ = execution_id(CLUSTER, run_id, member(2).node_id, 1)
    assert (row.key, row.run_id, row.trigger, row.node_id) == (f"away|{id_}", run_id, "catch_up", member(2).node_id)
    assert sorted(book.records) == [(1, "armed", ""), (1, "armed", AWAITS_AGENT)]
    assert len(book.state.open) == 1
    assert book.state.waits_for(book.uid()) == [member(2).name]
    book.restart()
    assert len(book.state.open) == 1
    started = book.launch_pending(row.key, targets=(2,))
    assert [(one.id, one.agent, one.reason) for one in started.opened] == [(id_, member(2).name, "")]
    assert waiting(book) == []
    assert book.launch(9, moves=False, pending_key=row.key, targets=(2,)).opened == []
    assert book.records == [(1, "armed", ""), (1, "armed", "")]


def test_a_run_that_is_given_up_has_one_record() -> None:
    book = opened()
    miss(book, 1)
    book.launch_pending(waiting(book)[0].key, targets=(), reason="too late")
    assert sorted(book.records) == [(1, "armed", ""), (1, "skipped", "too late")]


def test_only_the_latest_run_waits() -> None:
    """Also where the machine gets the later one in time."""
    book = opened()
    miss(book, 1)
    miss(book, 2)
    assert [row.scheduled_wall_us for row in waiting(book)] == [second(2)]
    book.launch(3, targets=(1, 2))
    assert waiting(book) == []
    assert [one for one in book.records if one[1] == "skipped"] == [(1, "skipped", LATER), (2, "skipped", LATER)]


def test_a_machine_that_is_gone_is_told_of_once_in_each_deadline() -> None:
    """Its job runs every 20 seconds, and may be a minute late. Each run takes the place of the one before."""
    book = opened()
    for tick in range(20, 181, 20):
        book.launch(tick, targets=(), down=(2,))
    late = "agent down for longer than start_deadline (1 min)"
    reasons = [reason for _, status, reason in sorted(book.records) if status == "skipped"]
    assert reasons == [LATER, LATER, late, LATER, LATER, late, LATER, LATER]


def test_only_the_latest_run_waits_for_any_of_several_machines() -> None:
    """The job wants one of them. The first run waits for the second machine, and the next one ran on the first."""
    book = opened(tags={"role": "web:1"})
    book.launch(1, targets=(), down=(2,))
    book.launch(2, targets=(1,))
    assert waiting(book) == []
    assert sorted(book.records) == [(1, "skipped", LATER), (2, "armed", "")]


def test_with_catch_up_all_so_many_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store, "TICKS_MAX", 3)
    book = opened(catch_up="all")
    for tick in range(1, 6):
        miss(book, tick)
    assert sorted(row.scheduled_wall_us for row in waiting(book)) == [second(3), second(4), second(5)]


def test_what_waits_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """What comes after that is skipped at once, and says why."""
    monkeypatch.setattr(store, "WAITING_MAX", 2)
    book = opened(catch_up="all")
    for tick in range(1, 4):
        miss(book, tick)
    assert book.state.waiting_count == 2
    assert [one for one in book.records if one[1] == "skipped"] == [(3, "skipped", store.TOO_MANY)]


@pytest.mark.parametrize("trigger", ["manual", "reboot"])
def test_what_a_person_starts_does_not_wait(trigger: Trigger) -> None:
    book = opened()
    miss(book, 1, trigger=trigger, moves=False)
    assert waiting(book) == []


def test_it_starts_beside_its_own_run_and_no_other() -> None:
    """The job forbids overlap. The run still goes on elsewhere when the machine is back; a later run must end first."""
    book = opened(concurrency="forbid")
    miss(book, 1)
    (row,) = waiting(book)
    first = next(iter(book.state.open.values()))
    book.end(first)
    book.launch(2, targets=(1,))
    assert book.launch_pending(row.key, targets=(2,)).opened == []
    book.end(next(iter(book.state.open.values())))
    assert len(book.launch_pending(row.key, targets=(2,)).opened) == 1


def test_an_order_that_never_started_is_made_up_as_the_next_attempt() -> None:
    """Its machine was switched off between the order and the start."""
    book = opened()
    book.launch(1, targets=(2,))
    (first,) = book.state.open.values()
    book.end(first, "skipped", at=50, reason=AGENT_WAS_AWAY)
    (row,) = waiting(book)
    assert (row.attempt, row.key) == (2, f"away|{execution_id(CLUSTER, first.run_id, first.node_id, 2)}")
    assert sorted(book.records) == [(1, "armed", AWAITS_AGENT), (1, "skipped", AGENT_WAS_AWAY)]


def test_an_order_that_never_started_is_not_made_up_too_late() -> None:
    """The record names the limit and the option."""
    book = opened()
    book.launch(1, targets=(2,))
    (first,) = book.state.open.values()
    book.end(first, "skipped", at=61, reason=AGENT_WAS_AWAY)
    assert book.records == [(1, "skipped", "agent down for longer than start_deadline (1 min)")]


def test_a_lost_order_that_never_started_is_made_up() -> None:
    """The machine was silent for so long that its execution was taken for lost."""
    book = opened()
    book.launch(1, targets=(2,))
    (first,) = book.state.open.values()
    book.end(first, "lost", reason="its agent is gone")
    book.end(first, "skipped", reason=AGENT_WAS_AWAY)
    assert [row.attempt for row in waiting(book)] == [2]
    assert book.state.jobs[book.uid()].error_count == 0


def test_a_removed_machine_runs_nothing_any_more() -> None:
    book = opened()
    miss(book, 1)
    book.apply(entries.MemberRemove(2, second(5)))
    assert waiting(book) == []
    assert (1, "skipped", "its agent was removed") in book.records


def test_a_disabled_job_gives_up_what_waits() -> None:
    book = opened()
    miss(book, 1)
    book.put(cursor=1, disabled=True)
    assert waiting(book) == []
    assert (1, "skipped", "stopped") in book.records


def test_a_deleted_job_leaves_nothing() -> None:
    book = opened()
    miss(book, 1)
    book.end(next(iter(book.state.open.values())))
    state = book.state.jobs[book.uid()]
    book.apply(entries.JobDelete(state.uid, state.revision))
    assert book.records == []
    assert book.pending == {}


def test_what_waits_can_be_stopped() -> None:
    book = opened()
    miss(book, 1)
    (row,) = waiting(book)
    book.apply(entries.StopEntry((row.key.removeprefix("away|"),), (), kill=True))
    assert waiting(book) == []
    assert (1, "skipped", "stopped") in book.records


def test_a_child_that_waits_keeps_what_it_was_told() -> None:
    """The variables that name its parent. They are there after a restart, too."""
    book = opened()
    miss(book, 1, trigger="parent", moves=False, env={"MESHCRON_PARENT": "dump"})
    book.restart()
    (started,) = book.launch_pending(waiting(book)[0].key, targets=(2,)).opened
    assert (started.trigger, started.env) == ("parent", {"MESHCRON_PARENT": "dump"})


def test_a_run_takes_the_lock_of_its_job_when_it_starts() -> None:
    """While it waits for its machine, the lock is free."""
    book = opened(lock="db")
    book.launch(1, targets=(), down=(2,))
    assert book.state.locks.holders == {}
    (row,) = waiting(book)
    book.launch_pending(row.key, targets=(2,))
    assert book.state.locks.holders["db"].run_id == row.run_id
    book.end(next(iter(book.state.open.values())))
    assert book.state.locks.holders == {}
