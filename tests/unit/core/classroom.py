"""A catalog with as many machines as a classroom has."""

from __future__ import annotations

from meshcron.domain.model import Execution, Member
from meshcron.formats import entries
from tests.unit.core.book import Book

ROOM = 30


def classroom(machines: int = ROOM) -> Book:
    book = Book()
    for number in range(2, machines + 1):
        book.apply(entries.MemberPut(Member(node_id=f"{number:02x}" * 16, name=f"agent{number}", number=number)))
    return book


def launch_everywhere(book: Book, tick: int) -> list[Execution]:
    """Launch a tick on all machines, and return its executions."""
    return book.launch(tick, targets=tuple(book.state.members)).opened
