"""The child of a run that a recovery has interrupted, or that catches up on another machine after a loss."""

import pytest
from msgspec.structs import replace

from meshcron.formats import entries
from tests.unit.core.book import Book
from tests.unit.core.catalog.lost_parents import (
    RECOVERED,
    family,
    lose_unstarted,
    recover_before_the_retry,
    start_waiting,
    unstarted_loss,
)
from tests.unit.core.disk import member, second


def child_runs(book):
    """The machines of each waiting run of the child, by number."""
    numbers = {member(number).node_id: number for number in range(1, 5)}
    runs = book.state.waiting_for(book.uid("child"))
    return [sorted(numbers[one] for one in run.node_id.split()) for run in runs]


def child_skips(book):
    return [one.reason for one in book.disk.executions() if one.uid == book.uid("child")]


def test_a_recovery_before_the_retry_of_a_parent_skips_its_child():
    book = recover_before_the_retry(family(retries=1))
    assert (child_runs(book), child_skips(book)) == ([], ["parent failed: job"])


@pytest.mark.parametrize("when", ["failure", "always"])
def test_a_recovery_before_the_retry_of_a_parent_is_a_failure_for_its_other_children(when):
    book = family(retries=1)
    book.put("cleanup", parent_jobs=("job",), when=when)
    recover_before_the_retry(book)
    assert [(one.uid, one.env["MESHCRON_PARENT_STATUS"]) for one in book.waiting] == [(book.uid("cleanup"), "failed")]


def test_a_recovery_before_the_retry_of_an_ephemeral_job_keeps_the_job():
    book = Book(members=2)
    book.put(retries=1, ephemeral=True)
    recover_before_the_retry(book)
    assert book.state.named("job")
    assert book.pending == {}


@pytest.mark.parametrize("fields", [{"max_parallel": 1}, {"max_parallel": 1, "keep_going": True}, {"needs": ("nas",)}])
def test_a_recovery_while_a_parent_waits_on_its_second_machine_skips_its_child(fields):
    book = family(**fields)
    book.launch(1, targets=(1, 2))
    [first] = book.state.waiting_on(member(1).node_id)
    book.end(book.launch_pending(first.key).opened[0])
    book.apply(RECOVERED)
    assert (child_runs(book), child_skips(book)) == ([], ["parent failed: job"])


def test_a_late_success_after_a_recovery_starts_the_child_although_another_machine_was_offline():
    book = family()
    [running] = book.launch(1, down=(2,)).opened
    book.apply(RECOVERED)
    book.end(running, at=70)
    assert child_runs(book) == [[1]]


def test_a_late_success_after_a_recovery_does_not_hide_the_retry_of_another_machine():
    book = family(retries=1)
    running, bad = book.launch(1, targets=(1, 2)).opened
    book.end(bad, success=False)
    book.apply(RECOVERED)
    book.end(running, at=70)
    assert child_runs(book) == []


@pytest.mark.parametrize("fields", [{}, {"needs": ("nas",)}], ids=str)
@pytest.mark.parametrize("number", [2, 3])
@pytest.mark.parametrize("success", [True, False])
def test_the_child_of_a_lost_parent_runs_where_the_parent_has_caught_up(fields, number, success):
    book = unstarted_loss(**fields)
    book.end(start_waiting(book, number), success=success)
    assert child_runs(book) == ([[number]] if success else [])


def test_the_child_of_a_lost_parent_follows_a_retry_on_a_third_machine():
    book = unstarted_loss(retries=2, retry_on="other")
    book.end(start_waiting(book, 3), success=False)
    book.end(start_waiting(book, 1))
    assert child_runs(book) == [[1]]


def test_the_child_of_a_parent_that_is_lost_twice_runs_on_the_third_machine():
    book = unstarted_loss()
    lose_unstarted(book, start_waiting(book, 3))
    book.end(start_waiting(book, 1))
    assert child_runs(book) == [[1]]


def test_the_child_of_a_lost_parent_follows_an_execution_that_is_handed_back():
    book = unstarted_loss()
    move = entries.Move(start_waiting(book, 2).id, member(3).node_id)
    book.end(book.apply(entries.Results(second(45), (), moves=(move,))).opened[0])
    assert child_runs(book) == [[3]]


def test_the_child_of_a_lost_parent_follows_the_agent_that_takes_the_name_of_its_machine():
    book = unstarted_loss()
    book.apply(entries.MemberPut(replace(member(4), name="agent2"), replaces=2))
    book.end(start_waiting(book, 4))
    assert child_runs(book) == [[4]]


def test_a_success_on_another_machine_of_the_run_does_not_replace_a_loss():
    book = family()
    running, lost = book.launch(1, targets=(1, 2)).opened
    lose_unstarted(book, lost)
    book.end(running)
    assert child_runs(book) == []
    book.end(start_waiting(book, 2))
    assert child_runs(book) == [[1, 2]]
