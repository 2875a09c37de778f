"""A run on several machines has one result, for its children and for everybody who reads its records."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.waiting.store import too_late
from meshcron.domain.constants import DAY_US
from meshcron.formats import entries
from meshcron.formats.messages import AGENT_WAS_AWAY
from meshcron.service.timeline import run_of
from tests.unit.core.book import Book
from tests.unit.core.disk import second

CHILDREN = {"after": {}, "rescue": {"when": "failure"}, "local": {"on_parent": True}}


def family(**parent):
    book = Book(members=3)
    book.put(**parent)
    for name, fields in CHILDREN.items():
        book.put(name, parent_jobs=("job",), **fields)
    return book


def triggered(book):
    """Return the children that were triggered so far, each with the status of its parent."""
    book.restart()
    runs = (run for run in book.waiting if run.kind == "child")
    return sorted((book.state.jobs[run.uid].job.name, run.env["MESHCRON_PARENT_STATUS"]) for run in runs)


def result(book):
    """Return the status that the page shows for the parent's first run."""
    own = [one for one in book.disk.executions() if one.uid == book.uid() and one.scheduled_wall_us == second(1)]
    return run_of(own, second(100)).status


def offline_part(book):
    return next(run for run in book.waiting if run.awaits_agent)


def catch_up(book, number=2, **how):
    book.end(book.launch_pending(offline_part(book).key, targets=(number,)).opened[0], at=90, **how)


def give_up(book, at=4000):
    intent = book.pending_intent(offline_part(book).key, targets=(), reason=too_late(book.state.named("job").job))
    book.apply(entries.Intents(second(at), second(at), 0, (intent,), ""))


LOCAL, AFTER, RESCUE = ("local", "success"), ("after", "success"), ("rescue", "failed")


def test_a_child_starts_once_when_every_server_has_succeeded():
    book = family()
    book.end(book.launch(1, down=(2, 3)).opened[0])
    assert (triggered(book), result(book)) == ([LOCAL], "waiting")
    catch_up(book, 2)
    assert (triggered(book), result(book)) == ([LOCAL] * 2, "waiting")
    catch_up(book, 3)
    assert (triggered(book), result(book)) == ([AFTER, *[LOCAL] * 3], "success")
    assert not book.state.progress


def test_a_failure_child_starts_when_the_run_gives_up_on_a_server():
    book = family()
    book.end(book.launch(1, down=(2,)).opened[0])
    give_up(book)
    assert (triggered(book), result(book)) == ([LOCAL, RESCUE], "skipped")
    [rescue] = [run for run in book.waiting if run.uid == book.uid("rescue")]
    assert (rescue.scheduled_wall_us, rescue.due_cluster_us) == (second(4000), second(4000))
    assert [one.reason for one in book.disk.executions() if one.uid == book.uid("after")] == ["parent failed: job"]


def test_a_later_run_that_catches_up_instead_does_not_make_a_success():
    book = family()
    book.end(book.launch(1, down=(2,)).opened[0])
    book.launch(2, down=(2,))
    assert (triggered(book), result(book)) == ([LOCAL, RESCUE], "skipped")


@pytest.mark.parametrize(("parent", "how"), [({"catch_up": "skip"}, {}), ({}, {"trigger": "manual", "moves": False})])
def test_a_run_that_does_not_catch_up_on_a_server_is_no_success(parent, how):
    book = family(**parent)
    book.end(book.launch(1, down=(2,), **how).opened[0])
    assert (triggered(book), result(book)) == ([LOCAL, RESCUE], "skipped")


def test_a_failure_does_not_wait_for_a_server_and_is_reported_once():
    book = family()
    book.end(book.launch(1, down=(2,)).opened[0], success=False)
    assert (triggered(book), result(book)) == ([RESCUE], "failed")
    catch_up(book)
    assert (triggered(book), result(book)) == ([RESCUE], "failed")


def test_a_server_that_fails_when_it_catches_up_fails_the_run():
    book = family()
    book.end(book.launch(1, down=(2,)).opened[0])
    catch_up(book, success=False)
    assert (triggered(book), result(book)) == ([LOCAL, RESCUE], "failed")


def test_a_run_does_not_need_a_server_that_was_removed():
    book = family()
    book.end(book.launch(1, down=(2,)).opened[0])
    book.apply(entries.MemberRemove(2, second(60)))
    assert (triggered(book), result(book)) == ([AFTER, LOCAL], "success")


@pytest.mark.parametrize("is_laptop", [True, False])
def test_a_run_needs_no_laptop_and_no_machine_of_a_job_with_an_age(is_laptop):
    book = family() if is_laptop else family(overdue_after_us=DAY_US)
    if is_laptop:
        book.make_laptop(2)
    book.end(book.launch(1, down=(2,)).opened[0])
    assert (triggered(book), result(book)) == ([AFTER, LOCAL], "success")
    catch_up(book)
    assert triggered(book) == [AFTER, AFTER, LOCAL, LOCAL]


def test_an_ephemeral_job_that_has_missed_a_server_is_not_deleted():
    book = Book(members=2)
    book.put(ephemeral=True, catch_up="skip")
    book.end(book.launch(1, down=(2,)).opened[0])
    assert book.state.named("job")


def test_a_machine_that_needs_three_orders_does_not_hide_the_failure_of_another():
    book = family(retries=1)
    failing, unstarted = book.launch(1, targets=(1, 2)).opened
    for _ in range(2):
        book.end(unstarted, "skipped", reason=AGENT_WAS_AWAY)
        [unstarted] = book.launch_pending(book.waiting[0].key, targets=(2,)).opened
    book.end(unstarted)
    book.end(failing, success=False)
    book.launch_pending(book.waiting[0].key, targets=(), reason="agent down")
    assert (triggered(book), result(book)) == ([RESCUE], "failed")


def test_a_run_that_has_left_out_a_server_names_it():
    book = family(catch_up="skip")
    book.end(book.launch(1, down=(2,)).opened[0])
    assert run_of((one for one in book.disk.executions() if one.uid == book.uid()), second(100)).agents == ["agent2"]
