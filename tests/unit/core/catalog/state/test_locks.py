"""Job locks in the catalog: a run acquires the lock when its intent is applied, and releases it when it is over."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.entry_context import DecideAgain
from meshcron.core.catalog.state.locks import LockHolder
from meshcron.core.catalog.state.wait_texts import holder_text
from meshcron.formats import entries
from tests.unit.core.book import Book
from tests.unit.core.disk import second


@pytest.fixture
def book() -> Book:
    """Three agents and two jobs that share a lock. The job `backup` holds it on two agents."""
    book = Book(members=3)
    for name in ("backup", "report"):
        book.put(name, lock="db", retries=1)
    book.launch(1, "backup", targets=(1, 2))
    return book


def holders(book: Book) -> dict[str, LockHolder]:
    return book.state.locks.holders


def test_only_one_of_two_runs_that_are_committed_together_gets_their_shared_lock() -> None:
    """One log entry starts runs of two jobs that share a lock. The first job gets the lock. The second job does not
    start, and its tick remains to be scheduled."""
    book = Book()
    for name in ("backup", "report"):
        book.put(name, lock="db")
    applied = book.apply(book.intents(book.intent(1, "backup"), book.intent(1, "report")))
    assert [book.state.job_name(one.uid) for one in applied.opened] == ["backup"]
    assert book.state.jobs[book.uid("report")].cursor_wall_us == second(0)
    assert holder_text(book.state, "db") == "backup on agent1"


def test_a_lock_is_held_until_the_last_execution_of_the_run_ends(book: Book) -> None:
    first, last = sorted(book.state.open.values(), key=lambda one: one.agent)
    assert holder_text(book.state, "db") == "backup on agent1, agent2"
    book.end(first)
    assert isinstance(book.launch(2, "report").outcome, DecideAgain)
    book.end(last)
    assert holders(book) == {}
    assert len(book.launch(2, "report").opened) == 1


def test_a_pending_retry_keeps_the_lock(book: Book) -> None:
    """A run keeps its lock while it waits for a retry, so another job cannot take it. Even if the job is edited to use
    a different lock, the retry holds only the original one."""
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
    """A lost run may still be running, but other jobs must not wait forever. Its late result does not affect the next
    lock holder."""
    one, other = book.state.open.values()
    book.end(one, "lost")
    book.end(other, "lost")
    assert holders(book) == {}
    (next_,) = book.launch(2, "report").opened
    book.end(one)
    assert holders(book)["db"].run_id == next_.run_id


def test_a_deleted_job_keeps_the_lock_until_its_run_has_ended(book: Book) -> None:
    """The deleted job is still shown by name as the lock holder."""
    job = book.state.jobs[book.uid("backup")]
    book.apply(entries.JobDelete(job.uid, job.revision))
    assert holder_text(book.state, "db") == "backup on agent1, agent2"
    for execution in list(book.state.open.values()):
        book.end(execution)
    assert holders(book) == {}


def test_deleting_a_job_between_two_attempts_frees_its_lock(book: Book) -> None:
    for execution in list(book.state.open.values()):
        book.end(execution, success=False)
    job = book.state.jobs[book.uid("backup")]
    book.apply(entries.JobDelete(job.uid, job.revision))
    assert holders(book) == {}


def test_a_waiting_run_names_the_lock_holder_until_the_lock_is_free(book: Book) -> None:
    book.queue(2, "lock", name="report")
    (row,) = book.waiting
    assert (row.key, row.due_cluster_us) == (f"lock|{row.run_id}", second(2))
    assert book.state.wait_reasons(row.uid) == {row.run_id: "lock db is held by backup on agent1, agent2"}
    for execution in list(book.state.open.values()):
        book.end(execution)
    assert book.state.wait_reasons(row.uid) == {row.run_id: "waiting for lock db"}
    book.launch_pending(row.key)
    assert (book.waiting, holders(book)["db"].run_id) == ([], row.run_id)
