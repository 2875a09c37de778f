"""`policy.uses_of` lists the runs that are using a machine."""

from __future__ import annotations

from meshcron.core.catalog.state import policy
from meshcron.core.catalog.state.wait_texts import uses_text
from meshcron.formats import entries
from tests.unit.core.book import Book
from tests.unit.core.disk import member

LAPTOP, NAS, OTHER = (member(number).name for number in (1, 2, 3))


def users(book: Book, **how: int) -> list[str]:
    return [uses_text(book.state, policy.uses_of(book.state, member(number), **how)) for number in (1, 2, 3)]


def waiting_backup(**fields: object) -> Book:
    book = Book(members=3)
    book.put("backup", needs=(NAS,), **fields)
    book.launch(1, "backup")
    return book


def test_the_machines_that_a_run_needs_count_as_in_use_until_the_run_ends() -> None:
    """A run uses its own machine, and the machines in its job's `needs` field. Editing or deleting the job during the
    run does not change which machines are in use."""
    book = waiting_backup()
    assert users(book) == ["", "", ""]
    (execution,) = book.launch_pending(book.waiting[0].key).opened
    assert users(book, except_uid=execution.uid) == ["", "", ""]
    book.put("backup", needs=(OTHER,))
    book.apply(entries.JobDelete(execution.uid, 2))
    book.restart()
    assert users(book) == [f"backup on {LAPTOP}", f"backup on {LAPTOP}", ""]
    book.end(execution)
    assert users(book) == ["", "", ""]


def test_a_machine_does_not_count_as_in_use_while_it_only_checks_the_condition_of_a_job() -> None:
    book = waiting_backup(only_if="false")
    (check,) = book.launch_pending(book.waiting[0].key).opened
    assert (check.is_check, users(book)) == (True, ["", "", ""])


def test_the_list_of_jobs_that_use_a_machine_names_three_and_counts_the_rest() -> None:
    book = Book()
    for name in "abcde":
        book.put(name)
        book.launch(1, name)
        book.launch(2, name)
    assert users(book)[0] == f"a on {LAPTOP}, b on {LAPTOP}, c on {LAPTOP} and 2 more"
