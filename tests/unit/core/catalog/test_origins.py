"""The stored rows that name the member on which a generation began."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.catalog.state.state import State
from meshcron.formats import entries
from meshcron.formats.ledger_messages import Origin
from tests.unit.core.book import Book
from tests.unit.core.disk import Disk, member

PROTOCOL_11_SAMPLE = {"last_removed": "a1", "origin": '{"node_id":"a1","generation":0,"roster_index":17}'}


def test_the_rows_of_protocol_11_are_loaded() -> None:
    state = State.load(replace(Disk().load(), meta=PROTOCOL_11_SAMPLE))
    assert (state.last_removed, state.origin) == ("a1", Origin("a1", 0, 17))


def test_an_origin_is_stored_until_a_generation_begins_under_a_new_node_id() -> None:
    book = Book(members=2)
    origin = Origin(member(1).node_id, 0, book.state.roster_index)
    book.apply(entries.Recovered(member(1), 0, 1))
    assert (book.state.origin, State.load(book.disk.load()).origin) == (origin, origin)
    book.apply(entries.Recovered(member(3), 0, 2))
    assert (book.state.origin, State.load(book.disk.load()).origin) == (None, None)
