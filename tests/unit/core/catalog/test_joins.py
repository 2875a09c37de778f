"""What happens to the run of one of several parents between its end and the leader's decision about it."""

import pytest
from msgspec.structs import replace

from meshcron.core.catalog.entry_context import DecideAgain
from meshcron.core.catalog.removed_parents import UNUSED_ARRIVALS_MAX
from meshcron.core.chunks import MESSAGE_ITEMS_BYTES, json_bytes
from meshcron.core.leader.scheduling.pairing import RUNS_MAX
from meshcron.domain.run_variables import LOGICAL_TIME, time_variable
from meshcron.formats import entries
from meshcron.formats.pending_rows import row_of
from meshcron.text.values import NAME_BYTES_MAX
from tests.unit.core.book import Book
from tests.unit.core.catalog.lost_parents import RECOVERED
from tests.unit.core.disk import second


def family(parents="ab"):
    """A child of parents that run at the start of each minute."""
    book = Book()
    for name in parents:
        book.put(name, schedule="0 * * * * *")
    put_child(book, parents)
    return book


def put_child(book, parents, **fields):
    book.put("child", schedule="@manually", parent_jobs=tuple(parents), **fields)


def time_of(minute):
    return f"2027-01-15T08:{minute:02}:00+00:00"


def finish(book, parents, minute=1):
    for name in parents:
        [execution] = book.launch(60 * minute, name, env={LOGICAL_TIME: time_of(minute)}).opened
        book.end(execution, at=60 * minute + 1)


def delete(book, name):
    job = book.state.named(name)
    book.apply(entries.JobDelete(job.uid, job.revision))
    assert not book.state.named(name)


def started(book):
    """Decide about all arrivals, and return the logical times of the child's runs."""
    book.pair(at=200)
    return sorted(one.env[LOGICAL_TIME] for one in book.waiting)


def test_a_child_waits_for_both_parents_in_each_round():
    book = family()
    finish(book, "a")
    assert started(book) == []
    finish(book, "b")
    finish(book, "b", 2)
    assert started(book) == [time_of(1)]
    finish(book, "a", 2)
    assert started(book) == [time_of(1), time_of(2)]
    assert book.state.joins[book.uid("child")].runs == ()


def test_repeats_that_end_together_leave_no_result_for_a_later_start():
    book = family()
    env = {LOGICAL_TIME: time_of(1)} | time_variable(second(60))

    def repeat(name, at):
        [execution] = book.launch(at, name, env=env).opened
        book.end(execution, at=at + 1)

    repeat("a", 70)
    assert started(book) == []
    repeat("b", 80)
    repeat("a", 82)
    assert started(book) == [time_of(1)]
    assert book.state.joins[book.uid("child")].runs == ()


def test_a_decision_that_is_committed_twice_counts_once():
    book = family()
    finish(book, "ab")
    for _ in "ab":
        decision = book.pairing()
        book.apply(decision)
        before = book.pending
        assert isinstance(book.apply(decision).outcome, DecideAgain)
        assert book.pending == before
    assert started(book) == [time_of(1)]


@pytest.mark.parametrize("change", ["disabled", "enabled again", "deleted", "recovered"])
def test_a_decision_about_an_arrival_that_was_dropped_starts_nothing(change):
    book = family()
    finish(book, "ab")
    book.apply(book.pairing())
    decision = book.pairing()
    assert decision.due_wall_us
    if change == "deleted":
        delete(book, "child")
    elif change == "recovered":
        book.apply(RECOVERED)
    else:
        put_child(book, "ab", disabled=True)
        put_child(book, "ab", disabled=change == "disabled")
    assert isinstance(book.apply(decision).outcome, DecideAgain)
    assert (book.waiting, book.state.unpaired) == ([], set())


def test_arrivals_and_unused_runs_survive_a_restart():
    book = family()
    finish(book, "a")
    book.pair()
    finish(book, "b")
    finish(book, "ab", 2)
    book.restart()
    assert started(book) == [time_of(1), time_of(2)]


@pytest.mark.parametrize("name", ["a", "b", "child"])
def test_a_rename_keeps_arrivals_and_unused_runs(name):
    book = family()
    finish(book, "ab")
    book.apply(book.pairing())
    job = book.state.named(name)
    book.apply(entries.JobRename(job.uid, job.revision, "new"))
    assert book.uid("new") == job.uid
    book.pair("new" if name == "child" else "child")
    assert [one.env[LOGICAL_TIME] for one in book.waiting] == [time_of(1)]


@pytest.mark.parametrize("remaining", ["bc", "b", ""])
@pytest.mark.parametrize("is_decided", [False, True])
def test_the_arrival_of_a_parent_that_was_removed_and_deleted_starts_nothing(remaining, is_decided):
    book = family("abc")
    finish(book, "a")
    decision = book.pairing()
    put_child(book, remaining)
    delete(book, "a")
    if is_decided:
        book.apply(decision)
    assert started(book) == []
    finish(book, remaining)
    assert started(book) == ([time_of(1)] if remaining else [])


def test_a_new_parent_with_the_name_of_a_deleted_one_does_not_inherit_its_run():
    book = family("abc")
    finish(book, "a")
    book.pair()
    put_child(book, "bc")
    delete(book, "a")
    book.put("a", schedule="0 * * * * *")
    put_child(book, "abc")
    finish(book, "bc")
    assert started(book) == []


@pytest.mark.parametrize("arrived", ["a", "ab"])
def test_a_recovery_records_the_child_as_lost_if_an_arrival_may_have_started_it(arrived):
    book = family()
    finish(book, arrived)
    book.apply(RECOVERED)
    records = [one for one in book.disk.executions() if one.uid == book.uid("child")]
    assert [(one.status, one.reason, one.env[LOGICAL_TIME]) for one in records] == [("lost", "recovered", time_of(1))]
    finish(book, "ab", 2)
    assert started(book) == [time_of(2)]


def test_a_recovery_keeps_the_unused_runs():
    book = family()
    finish(book, "a")
    book.pair()
    book.apply(RECOVERED)
    finish(book, "b")
    assert started(book) == [time_of(1)]


def test_the_most_unused_runs_and_the_arrivals_of_300_parents_fit_into_a_message():
    names = [letter * NAME_BYTES_MAX for letter in "ab"]
    book = family(names)
    finish(book, names)
    book.apply(book.pairing())
    join = book.state.joins[book.uid("child")]
    largest = replace(join, runs=join.runs * RUNS_MAX, arrivals=join.arrivals * 300)
    largest = replace(largest, unused_arrivals=join.arrivals * UNUSED_ARRIVALS_MAX)
    assert json_bytes(row_of(largest)) <= MESSAGE_ITEMS_BYTES
