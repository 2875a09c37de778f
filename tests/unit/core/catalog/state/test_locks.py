"""A lock lets one run in when its intent is applied, and is free when nothing of that run is left."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.entry_context import DecideAgain
from meshcron.core.catalog.state.locks import Holder
from meshcron.core.catalog.state.state import holder_text
from meshcron.formats import entries
from tests.unit.core.book import Book
from tests.unit.core.disk import second


@pytest.fixture
def book() -> Book:
    """Three agents and two jobs with one lock; the first holds it on two agents."""
    book = Book(members=3)
    for name in ("backup", "report"):
        book.put(name, lock="db", retries=1)
    book.launch(1, "backup", targets=(1, 2))
    return book


def holders(book: Book) -> dict[str, Holder]:
    return book.state.locks.holders


def test_of_two_runs_in_one_entry_one_gets_the_lock() -> None:
    """Their leader may have decided both at once. The other job's tick is still to be decided."""
    book = Book()
    for name in ("backup", "report"):
        book.put(name, lock="db")
    applied = book.apply(book.intents(book.intent(1, "backup"), book.intent(1, "report")))
    assert [book.state.job_name(one.uid) for one in applied.opened] == ["backup"]
    assert book.state.jobs[book.uid("report")].cursor_wall_us == second(0)
    assert holder_text(book.state, "db") == "backup on agent1"


def test_nobody_else_gets_in_before_the_last_execution_has_ended(book: Book) -> None:
    """A run is all its agents."""
    first, last = sorted(book.state.open.values(), key=lambda one: one.agent)
    assert holder_text(book.state, "db") == "backup on agent1, agent2"
    book.end(first)
    assert isinstance(book.launch(2, "report").outcome, DecideAgain)
    book.end(last)
    assert holders(book) == {}
    assert len(book.launch(2, "report").opened) == 1


def test_a_retry_that_is_pending_keeps_the_lock(book: Book) -> None:
    """Also when the job has another lock by then. The retry needs none of the others."""
    first, last = sorted(book.state.open.values(), key=lambda one: one.agent)
    book.end(first, success=False)
    book.end(last)
    assert holder_text(book.state, "db") == "backup on agent1"
    book.put("backup", cursor=1, lock="files", retries=1)
    assert book.launch(2, "report").opened == []
    (retry,) = book.waiting
    (again,) = book.launch_pending(retry.key).opened
    assert set(holders(book)) == {"db"}
    book.end(again)
    assert holders(book) == {}


def test_a_lost_run_frees_its_lock(book: Book) -> None:
    """Nobody knows whether it still runs, and others do not wait for ever. What it says later changes nothing."""
    one, other = book.state.open.values()
    book.end(one, "lost")
    book.end(other, "lost")
    assert holders(book) == {}
    (next_,) = book.launch(2, "report").opened
    book.end(one)
    assert holders(book)["db"].run_id == next_.run_id


def test_a_deleted_job_keeps_the_lock_until_its_run_has_ended(book: Book) -> None:
    """Its name is still told."""
    job = book.state.jobs[book.uid("backup")]
    book.apply(entries.JobDelete(job.uid, job.revision))
    assert holder_text(book.state, "db") == "backup on agent1, agent2"
    for execution in list(book.state.open.values()):
        book.end(execution)
    assert holders(book) == {}


def test_a_retry_that_is_given_up_frees_the_lock(book: Book) -> None:
    """Somebody stops the run, or deletes its job, between two attempts."""
    for execution in list(book.state.open.values()):
        book.end(execution, success=False)
    job = book.state.jobs[book.uid("backup")]
    book.apply(entries.JobDelete(job.uid, job.revision))
    assert holders(book) == {}


def test_a_waiting_run_says_for_whom_it_waits(book: Book) -> None:
    """Only while it does."""
    book.queue(2, "lock", name="report")
    (row,) = book.waiting
    assert (row.key, row.due_cluster_us) == (f"lock|{row.run_id}", second(2))
    assert book.state.wait_reasons(row.uid) == {row.run_id: "lock db is held by backup on agent1, agent2"}
    for execution in list(book.state.open.values()):
        book.end(execution)
    assert book.state.wait_reasons(row.uid) == {}
    book.launch_pending(row.key)
    assert (book.waiting, holders(book)["db"].run_id) == ([], row.run_id)
