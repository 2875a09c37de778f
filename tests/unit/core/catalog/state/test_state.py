"""The committed state in memory: its lookups, and that it can be fully reloaded from the rows on disk."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from meshcron.core.catalog.state import policy
from meshcron.core.catalog.state.state import State
from meshcron.domain.model import Token
from meshcron.formats import entries
from meshcron.formats.messages import StartedItem
from tests.unit.core.book import Book
from tests.unit.core.disk import contents, second
from tests.unit.core.random_log import RandomLog

STEPS = 40


@pytest.fixture
def book() -> Book:
    """A cluster with one member and no jobs."""
    return Book()


def test_an_empty_disk_loads_as_an_empty_state(book: Book) -> None:
    """Before the first entry is applied, the state has no cluster ID."""
    empty = type(book.disk)()
    assert contents(State.load(empty.load())) == contents(State())
    assert State().cluster == ""


@pytest.mark.slow
@given(data=st.data())
@settings(max_examples=60, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
def test_the_whole_state_can_be_reloaded_from_disk_after_any_entry(data: st.DataObject) -> None:
    """After each entry of a random log, the state that is loaded from disk equals the state in memory."""
    RandomLog(data).write(STEPS)  # the book compares after every entry


# ---- jobs


def test_jobs_are_indexed_by_name(book: Book) -> None:
    for name in ("zebra", "ant", "mouse"):
        book.put(name)
    assert sorted(book.state.uids) == ["ant", "mouse", "zebra"]


def test_lookups_of_unknown_jobs_and_tokens_return_none(book: Book) -> None:
    assert book.state.named("job") is None
    assert book.state.job_view("job") is None
    assert book.state.job_name(5) is None
    assert book.state.definition(5, 5) is None
    assert book.state.token_by_hash("ff") is None


def test_a_job_is_shown_as_running_only_while_its_process_runs(book: Book) -> None:
    """An armed execution does not count as running. After the process ends, the job shows its result."""
    book.put()
    execution = book.launch(1).opened[0]
    assert status(book) == ""
    book.apply(entries.Started((StartedItem(execution.id, second(1)),)))
    assert status(book) == "running"
    book.end(execution, success=False)
    assert status(book) == "failed"


def status(book: Book) -> str:
    view = book.state.job_view("job")
    assert view is not None
    return view.last_status


def test_a_run_on_several_machines_counts_as_one_open_run() -> None:
    """One run on three agents and another run on one agent count as two open runs."""
    book = Book(members=3)
    book.put()
    book.launch(1, targets=(1, 2, 3))
    book.launch(2, targets=(2,))
    view = book.state.job_view("job")
    assert view is not None
    assert view.open_runs == 2


def test_the_next_run_time_is_none_if_a_job_has_no_more_ticks(book: Book) -> None:
    """The catalog stores the time 0 for a job with no more ticks. `job_view` converts that to `None`."""
    book.put()
    book.apply(
        entries.Skip(
            uid=book.uid(),
            revision=book.uid(),
            epoch=0,
            from_wall_us=second(1),
            to_wall_us=second(1),
            count=1,
            reason="the last one",
            next_wall_us=0,
        )
    )
    view = book.state.job_view("job")
    assert view is not None
    assert view.next_wall_us is None


def test_the_list_of_child_jobs_is_updated_when_a_child_is_edited_or_deleted(book: Book) -> None:
    book.put("parent")
    book.put("other")
    for child in ("b", "a"):
        book.put(child, parent_jobs=("parent", "other"))
    assert dependents(book, "parent") == ("a", "b")
    book.put("b", parent_jobs=("other",))
    assert dependents(book, "parent") == ("a",)
    book.apply(entries.JobDelete(book.uid("a"), book.uid("a")))
    assert dependents(book, "parent") == ()
    assert dependents(book, "other") == ("b",)


def dependents(book: Book, name: str) -> tuple[str, ...]:
    view = book.state.job_view(name)
    assert view is not None
    return view.dependents


@pytest.mark.parametrize("retries", [0, 1])
def test_a_job_counts_as_busy_while_it_runs_or_waits_for_a_retry(book: Book, retries: int) -> None:
    """A run that is only queued, and has not started, does not make its job busy."""
    book.put(retries=retries, concurrency="queue")
    job = book.state.jobs[book.uid()]
    assert not policy.is_busy(book.state, job)
    execution = book.launch(1).opened[0]
    assert policy.is_busy(book.state, job)
    book.end(execution, success=False)
    assert policy.is_busy(book.state, job) == bool(retries)
    book.queue(2)
    assert policy.is_busy(book.state, job) == bool(retries)


# ---- tokens


def test_tokens_are_listed_oldest_first_and_found_by_hash(book: Book) -> None:
    for created, id_ in ((5, "late"), (3, "early")):
        token = Token(id=id_, name=id_, role="viewer", sha256=f"hash of {id_}", created_wall_us=created)
        book.apply(entries.TokenPut(token))
    assert [token.id for token in book.state.tokens()] == ["early", "late", "t1"]
    found = book.state.token_by_hash("hash of late")
    assert found is not None
    assert found.id == "late"
