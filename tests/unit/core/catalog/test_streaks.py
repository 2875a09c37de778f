"""`pause_after` pauses a job after consecutive failed runs. `Book` checks after every entry that a restart, or another
replica, would have the same state."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import INDEFINITE_US
from meshcron.domain.notices import Message, NotifyRule
from meshcron.formats import entries
from meshcron.runtime.notify.text import Formatter
from tests.unit.core.book import Book
from tests.unit.core.catalog.notifying import add, run, waiting
from tests.unit.core.disk import second
from tests.unit.core.lab import Lab

BY = "meshcron after 3 failed runs in a row"


@pytest.fixture
def book():
    """Two machines, no receivers, and a job that is paused after 3 failed runs."""
    book = Book(members=2)
    book.put(pause_after=3)
    return book


def paused_by_of(book):
    job = book.state.named("job").job
    assert job.paused_until == (INDEFINITE_US if job.paused_by else 0)
    return job.paused_by


@pytest.mark.parametrize(
    ("runs", "by"),
    [
        ([(1,), (1,)], ""),
        ([(1,), (1,), (1,)], BY),
        ([(1,), (1,), (0,), (1,), (1,)], ""),
        ([(1, 1), (1, 1)], ""),
        ([(1, 0), (0, 1), (1, 0)], BY),
        ([(1,), (1,), (1,), (0,), (1,)], BY),
    ],
)
def test_a_job_is_paused_after_three_consecutive_runs_fail_on_any_machine(book, runs, by):
    for tick, codes in enumerate(runs, 1):
        run(book, tick, *codes)
        book.restart()
    assert paused_by_of(book) == by


def test_pause_after_counts_timeouts_and_lost_runs_but_not_kills_or_skips(book):
    for tick, kind in enumerate(("timeout", "killed", "lost", "skipped", "failed"), 1):
        assert paused_by_of(book) == ""
        book.end(book.launch(tick).opened[0], kind)
    assert paused_by_of(book) == BY


def test_pause_after_counts_each_overlapping_run_once(book):
    first, second_ = (book.launch(tick, targets=(1, 2)).opened for tick in (1, 2))
    for execution in (first[0], second_[0], first[1], second_[1]):
        book.end(execution, success=False)
    assert paused_by_of(book) == ""


@pytest.mark.parametrize(("success", "by"), [(True, ""), (False, "meshcron after 1 failed run")])
def test_pause_after_counts_only_the_last_attempt(book, success, by):
    book.put(pause_after=1, retries=1)
    run(book, 1, 1)
    assert paused_by_of(book) == ""
    book.end(book.launch_pending(book.waiting[0].key).opened[0], success=success)
    assert paused_by_of(book) == by


@pytest.mark.parametrize(
    ("edit", "by"),
    [({"pause_after": 3, "retries": 0, "nice": 5}, BY), ({}, ""), ({"pause_after": 3, "paused_until": second(9)}, "")],
)
def test_editing_a_job_keeps_its_count_of_consecutive_failures(book, edit, by):
    """The job field `pause_after: 3` pauses a job after three failed runs in a row. An edit between two failures resets
    the count only if it removes that field or pauses the job."""
    run(book, 1, 1)
    run(book, 2, 1)
    book.put(cursor=2, **edit)
    book.put(cursor=2, pause_after=3)
    run(book, 3, 1)
    assert paused_by_of(book) == by


def test_the_failure_count_restarts_after_a_resume(book):
    for tick in range(1, 6):
        run(book, tick, 1)
    book.put(cursor=5, pause_after=3)
    for tick in (6, 7, 8):
        assert paused_by_of(book) == ""
        run(book, tick, 1)
    assert paused_by_of(book) == BY


def test_a_deleted_job_leaves_no_failure_count(book):
    run(book, 1, 1)
    book.apply(entries.JobDelete(book.uid(), book.state.named("job").revision))
    assert book.state.tracks == {}


@pytest.mark.parametrize("after", [1, 10])
def test_an_automatic_pause_is_notified_at_once(book, after):
    """Neither the backoff for repeated failures nor a higher `notify.after` threshold delays the notification."""
    add(book)
    book.put(pause_after=3, notify=NotifyRule(after=after))
    run(book, 1, 1)
    book.apply(entries.NoticeTry(second(1), (("ops", ""),)))
    run(book, 2, 1)
    assert [one.paused_after for one in waiting(book).get(("ops", ""), ()) if one.paused_after] == []
    run(book, 3, 1)
    [last] = book.state.notices.queues["ops", ""].untaken()
    assert last.due_cluster_us == second(3)
    shown = Formatter(lambda: "").render(Message(id="m", receiver="ops", notices=(last.notice,)))
    assert shown.title == "job failed on agent1 and is paused"
    assert "The job is paused after 3 failed runs in a row. To resume it: meshcron resume job\n" in shown.text


def test_an_automatic_pause_skips_ticks_that_were_already_dispatched():
    lab = Lab().start()
    lab.put(pause_after=2)
    lab.advance(0.5)
    for _ in range(8):
        lab.advance(1)
        lab.end_all(1)
    ended = [(status, reason) for _, status, reason in lab.records()]
    assert ended[:2] == [("failed", "exit code 1")] * 2
    assert set(ended[2:]) == {("skipped", "paused by meshcron after 2 failed runs in a row")}
