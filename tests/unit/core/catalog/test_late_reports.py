"""What receivers and children learn when a machine reports the process or the result of a lost execution."""

from __future__ import annotations

from meshcron.domain.reasons import AGENT_SILENT
from meshcron.formats import entries
from meshcron.formats.messages import ResultItem, StartedItem
from tests.unit.core.book import Book
from tests.unit.core.catalog.notifying import add
from tests.unit.core.catalog.test_run_notifications import sent
from tests.unit.core.disk import second


def cluster(**job):
    book = Book(members=2)
    add(book, "check", kind="ping", on=("failure", "missed"))
    add(book, on=("recovery", "failure"))
    book.put(**job)
    return book


def report_process(book, execution):
    book.apply(entries.Started((StartedItem(execution.id, second(1)),)))


def lose(book, execution):
    report_process(book, execution)
    book.apply(entries.Results(second(70), (ResultItem(execution_id=execution.id, kind="lost", reason=AGENT_SILENT),)))


def launch_next(book, **how):
    return book.launch_pending(book.waiting[0].key, **how).opened


def events(book):
    """Deliver the notifications, and return the event types of the health check and of the webhook."""
    return [event for event, _ in sent(book)], [event for event, _ in sent(book, "ops")]


def test_a_process_is_reopened_although_an_edit_has_left_its_revision_to_the_check_of_its_rerun():
    job = {"on_lost": "rerun", "only_if": "check", "tags": {"role": "web:1"}}
    book = cluster(**job)
    book.launch(1)
    book.end(launch_next(book)[0], at=1)
    [command] = launch_next(book)
    lose(book, command)
    launch_next(book, targets=(2,))
    assert launch_next(book, targets=(2,))[0].is_check
    book.put(cursor=80, command="edited", **job)
    report_process(book, command)
    assert book.records == [(1, "running", "")]


def test_a_reopened_run_recovers_with_its_retry():
    book = cluster(retries=1, pause_after=2)
    [execution] = book.launch(1).opened
    lose(book, execution)
    assert events(book) == (["failure"], ["failure"])
    report_process(book, execution)
    book.end(execution, success=False, at=100)
    book.end(launch_next(book)[0], at=120)
    assert events(book) == (["success"], ["recovery"])
    assert not book.state.tracks[book.uid()].streak


def test_a_late_success_is_no_recovery_while_a_server_has_yet_to_catch_up():
    book = cluster()
    [execution] = book.launch(1, down=(2,)).opened
    lose(book, execution)
    events(book)
    book.end(execution, at=80)
    assert events(book) == ([], [])
    book.end(launch_next(book, targets=(2,))[0], at=90)
    assert events(book) == (["success"], ["recovery"])


def test_a_late_success_corrects_a_rerun_that_was_given_up_while_another_machine_ran():
    book = cluster(on_lost="rerun")
    lost, other = book.launch(1, targets=(1, 2)).opened
    lose(book, lost)
    launch_next(book, targets=(), reason="agent down")
    assert events(book) == ([], ["failure"])
    book.end(lost, at=80)
    book.end(other, at=90)
    assert events(book) == (["success"], ["recovery"])
