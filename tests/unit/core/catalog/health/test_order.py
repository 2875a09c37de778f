"""A success clears only the problems that were due no later than itself, and only once it has ended."""

from __future__ import annotations

import pytest

from meshcron.domain.reasons import MISSED
from meshcron.formats import entries
from meshcron.formats.messages import AGENT_WAS_AWAY, ResultItem
from meshcron.service.health.status import Statuses
from tests.unit.core.book import Book
from tests.unit.core.catalog.notifying import add, waiting
from tests.unit.core.disk import second

EVERY_RECORD = pytest.mark.parametrize("tags", [{}, {"meshcron.os": "linux:1"}], ids=["machine", "whole job"])


def cluster(**job):
    book = Book(members=2)
    add(book)
    add(book, "check", kind="ping", on=("failure", "missed"))
    book.put(**job)
    return book


def shown(book):
    """Return whether the job needs attention, its recoveries, and its pings of success."""
    needs_attention = Statuses(book.state, [], second(200)).of(book.state.named("job")).needs_attention
    events = {name: [notice.event for notice in notices] for (name, _), notices in waiting(book).items()}
    return needs_attention, events["ops"].count("recovery"), events["check"].count("success")


def lose_before_start(book, execution, at):
    book.apply(entries.Results(second(at), (ResultItem(execution_id=execution.id, kind="lost", reason="gone"),)))


def report_unstarted(book, execution, at):
    item = ResultItem(execution_id=execution.id, kind="skipped", reason=AGENT_WAS_AWAY)
    book.apply(entries.Results(second(at), (item,)))


@EVERY_RECORD
def test_a_slow_success_does_not_clear_a_newer_failure(tags):
    book = cluster(tags=tags, pause_after=2)
    [slow], [newer] = book.launch(1).opened, book.launch(2).opened
    book.end(newer, success=False, at=3)
    book.end(slow, at=9)
    assert shown(book) == (True, 0, 0)
    assert book.state.named("job").last_status == "success", "Dkron's field has the run that ended last"
    book.end(book.launch(10).opened[0], success=False, at=11)
    assert book.state.named("job").job.paused_until


@EVERY_RECORD
def test_a_slow_failure_counts_after_a_newer_success(tags):
    book = cluster(tags=tags)
    [slow], [newer] = book.launch(1).opened, book.launch(2).opened
    book.end(newer, at=3)
    book.end(slow, success=False, at=9)
    assert shown(book)[0]


@EVERY_RECORD
def test_a_slow_failure_does_not_expose_a_newer_one_to_a_success_between_them(tags):
    book = cluster(tags=tags)
    [oldest], [between], [newest] = (book.launch(tick).opened for tick in (1, 2, 3))
    book.end(newest, success=False, at=4)
    book.end(oldest, success=False, at=5)
    book.end(between, at=6)
    assert shown(book) == (True, 0, 0)
    book.end(book.launch(10).opened[0], at=11)
    assert shown(book) == (False, 1, 1)


def test_an_older_run_that_starts_later_does_not_clear_a_missed_run():
    book = cluster()
    [older] = book.launch(1).opened
    book.launch(2, targets=(), reason=MISSED)
    book.end(older, at=60)
    assert shown(book) == (True, 0, 0)


@pytest.mark.parametrize(
    ("tags", "machine"), [({}, 2), ({"meshcron.os": "linux:1"}, 2), ({"meshcron.os": "linux:1"}, 1)]
)
def test_a_lost_run_that_never_started_is_missed_until_it_has_caught_up(tags, machine):
    book = cluster(tags=tags)
    [order] = book.launch(1, targets=(2,)).opened
    lose_before_start(book, order, at=60)
    report_unstarted(book, order, at=70)
    [catch_up] = book.launch_pending(book.waiting[0].key, targets=(machine,)).opened
    assert shown(book) == (True, 0, 0)
    book.end(catch_up, at=80)
    assert shown(book) == (False, 1, 1)


@pytest.mark.parametrize("is_laptop", [True, False])
def test_no_recovery_is_sent_before_a_catch_up_has_ended(is_laptop):
    book = cluster()
    if is_laptop:
        book.make_laptop(2)
    online, order = book.launch(1, targets=(1, 2)).opened
    book.end(online, at=2)
    lose_before_start(book, order, at=60)
    report_unstarted(book, order, at=70)
    assert shown(book) == (True, 0, 0)
    book.end(book.launch_pending(book.waiting[0].key, targets=(2,)).opened[0], at=80)
    assert shown(book) == (False, 1, 1)
