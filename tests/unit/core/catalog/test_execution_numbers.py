"""Every execution has a public id of its own."""

from __future__ import annotations

from tests.unit.core.book import Book


def launch_together(book, tick, names, **how):
    """Launch these jobs in one entry, and return the public IDs of the new records."""
    before = {one.id for one in book.disk.executions()}
    book.apply(book.intents(*(book.intent(tick, name, **how) for name in names)))
    return [one.public_id for one in book.disk.executions() if one.id not in before]


def test_executions_that_are_due_at_the_same_time_have_different_ids_in_the_api():
    """Eight jobs are due at the same instant. Each execution gets its own `public_id`, the ID that users see. This also
    holds for skipped and waiting executions, and after a restart."""
    book, names = Book(members=2), "abcdefgh"
    for name in names:
        book.put(name)
    ids = launch_together(book, 2, names)
    ids += launch_together(book, 3, names, targets=(), reason="no agent matches its tags")
    ids += launch_together(book, 4, names, targets=(), down=(2,))
    book.restart()
    ids += launch_together(book, 4, names, trigger="manual", moves=False, targets=(2,))
    assert len(set(ids)) == len(ids) == 4 * len(names)
    assert {one.public_id for one in book.disk.executions()} == set(ids)


def test_two_retries_that_move_to_one_machine_have_different_ids():
    book = Book(members=3)
    book.put(retries=1, retry_on="other")
    for execution in book.launch(1, targets=(1, 2)).opened:
        book.end(execution, success=False)
    first, second = book.apply(
        book.intents(*(book.pending_intent(row.key, targets=(3,)) for row in book.waiting))
    ).opened
    assert first.public_id != second.public_id
