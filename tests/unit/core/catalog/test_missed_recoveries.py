"""A receiver that was notified of a missed run is also notified when the job works again."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import DAY_US
from meshcron.domain.notices import NotifyRule
from meshcron.formats import entries
from tests.unit.core.book import Book
from tests.unit.core.catalog.notifying import add, run, waiting
from tests.unit.core.disk import second

HOUR = 3600


def cluster(**fields) -> Book:
    book = Book()
    add(book)
    book.put(**fields)
    return book


def miss(book: Book, tick: int) -> None:
    entry = book.intents(book.intent(tick, targets=(), reason="missed: nobody could run it in time"))
    book.apply(replace(entry, cluster_us=second(tick)))


def events(book: Book, name: str = "ops") -> list[str]:
    return [one.event for one in waiting(book).get((name, ""), [])]


def deliver(book: Book, now: int) -> list[str]:
    """Send the next message if it is due at this second. Returns its events."""
    queue = book.state.notices.queues.get(("ops", ""))
    due_us = queue.due_us(alone=False) if queue else None
    if due_us is None or due_us > second(now):
        return []
    book.apply(entries.NoticeTry(second(now), (("ops", ""),)))
    message = queue.message()
    book.apply(entries.NoticeOutcome(second(now), ((message.id, "ops", "", ""),)))
    return [one.event for one in message.notices]


def test_the_first_success_after_a_missed_run_is_a_recovery() -> None:
    book = cluster()
    miss(book, 1)
    run(book, 2, 0)
    run(book, 3, 0)
    assert events(book) == ["missed", "recovery"]


@pytest.mark.parametrize(
    "fields", [{"overdue_after_us": 7 * DAY_US}, {"notify": NotifyRule(on=("failure", "recovery"))}]
)
def test_a_missed_run_that_was_not_reported_has_no_recovery(fields: dict) -> None:
    book = cluster(**fields)
    miss(book, 1)
    run(book, 2, 0)
    assert events(book) == []


def test_only_the_receivers_of_the_missed_run_get_the_recovery() -> None:
    book = cluster()
    add(book, "failures", on=("failure", "recovery", "success"))
    miss(book, 1)
    add(book, "later")
    run(book, 2, 0)
    found = [events(book, name) for name in ("ops", "failures", "later")]
    assert found == [["missed", "recovery"], ["success"], []]


def test_a_recovery_waits_for_a_held_missed_run() -> None:
    book = cluster()
    for tick in (1, 100):
        miss(book, tick)
        assert deliver(book, tick) == ["missed"]
    miss(book, 200)
    run(book, 210, 0)
    assert [deliver(book, now) for now in (300, 400)] == [[], ["missed", "recovery"]]


def test_a_new_missed_run_withdraws_an_unsent_recovery() -> None:
    book = cluster()
    miss(book, 1)
    run(book, 2, 0)
    miss(book, 3)
    assert events(book) == ["missed"]
    run(book, 4, 0)
    assert events(book) == ["missed", "recovery"]


def test_a_laptop_that_misses_a_run_every_night_gets_one_recovery_a_day() -> None:
    book, sent = cluster(), []
    for hour in range(1, 72):
        if hour % 24 == 3:
            miss(book, hour * HOUR)
        else:
            run(book, hour * HOUR, 0)
        sent += deliver(book, hour * HOUR + 10)
    assert sent == ["missed", "recovery"] * 3


def test_a_job_that_misses_every_other_run_backs_off() -> None:
    book, messages = cluster(), []
    for minute in range(1, 121):
        if minute % 2:
            miss(book, minute * 60)
        else:
            run(book, minute * 60, 0)
        messages += filter(None, [deliver(book, minute * 60 + 10)])
    assert 0 < len(messages) <= 15
