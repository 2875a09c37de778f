"""Pause entries in the catalog: their author, scope and end, and the records of paused ticks."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.entry_context import DecideAgain
from meshcron.domain.model import Status
from meshcron.domain.pauses import Paused
from meshcron.formats import entries
from tests.unit.core.book import Book
from tests.unit.core.disk import second

HOUR = 3600


@pytest.fixture
def book() -> Book:
    return Book()


def test_an_extended_pause_does_not_end_at_its_original_end_time(book: Book) -> None:
    """A user extends a pause just before it expires. The leader still tries to end the pause at the original time, and
    that log entry is rejected."""
    book.apply(entries.Pause(True, second(1), until_wall_us=second(10), by="anna"))
    book.apply(entries.Pause(True, second(5), until_wall_us=second(20), by="ben"))
    assert book.state.paused_parts == {"": Paused("", second(1), second(20), "ben")}
    old = book.apply(entries.Pause(False, second(10) - 1, until_wall_us=second(10)))
    assert isinstance(old.outcome, DecideAgain)
    assert book.state.paused
    book.apply(entries.Pause(False, second(20) - 1, until_wall_us=second(20)))
    assert not book.state.paused
    assert not book.state.paused_parts


def test_the_catalog_remembers_a_pause_of_a_tag_for_an_hour_after_it_ends(book: Book) -> None:
    """The leader may handle a tick late. It must then still know whether the machines were paused when the tick was
    due."""
    book.apply(entries.Pause(True, second(1), tag="role=web"))
    assert not book.state.paused
    book.apply(entries.Pause(False, second(9), tag="role=web"))
    book.apply(entries.Pause(True, second(20), tag="role=db"))
    assert book.state.paused_parts["role=web"] == Paused("role=web", second(1), second(9))
    book.apply(entries.Pause(True, second(20 + HOUR), tag="role=db", until_wall_us=second(2 * HOUR)))
    assert book.state.paused_parts == {"role=db": Paused("role=db", second(20), second(2 * HOUR))}


def test_consecutive_skipped_ticks_are_merged_into_one_record(book: Book) -> None:
    book.put()
    book.index = 100
    for tick, joins in ((1, None), (2, entries.Joined(101, second(1), 1))):
        book.apply(
            entries.Skip(
                uid=book.uid(),
                revision=book.state.jobs[book.uid()].revision,
                epoch=0,
                from_wall_us=second(tick),
                to_wall_us=second(tick),
                count=1,
                reason="paused",
                next_wall_us=second(tick + 1),
                joins=joins,
            )
        )
    (record,) = book.disk.executions()
    assert (record.count, record.scheduled_wall_us, record.until_wall_us) == (2, second(1), second(2))
    assert record.status is Status.SKIPPED
