"""The leader finds a job overdue, but the job changes before that entry is applied. No false alert follows."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.health.lookup import judged_records
from meshcron.domain.acknowledgment import Acknowledgment
from meshcron.formats import entries
from meshcron.formats.messages import StartedItem
from meshcron.service.seen import with_seen
from tests.unit.core.book import Book
from tests.unit.core.catalog.notifying import add
from tests.unit.core.disk import NODE, second


@pytest.fixture
def book():
    """A receiver, and a job with one running execution."""
    book = Book()
    book.apply(entries.JobsOverdue(second(0), ()))
    add(book)
    book.put()
    [execution] = book.launch(1).opened
    book.apply(entries.Started((StartedItem(execution.id, second(1)),)))
    return book


def health(book):
    [record] = judged_records(book.state, book.state.named("job"))
    return record


def overdue(book):
    job = book.state.named("job")
    item = entries.OverdueJob(job.uid, job.revision, NODE, health(book).since_index, is_explained=False)
    return entries.JobsOverdue(second(200), (item,))


def hung(book):
    job, [execution_id] = book.state.named("job"), book.state.open
    return entries.JobsOverdue(second(200), (), (entries.HungRun(job.uid, job.revision, NODE, execution_id),))


def reminder(book):
    item = entries.Reminder(book.uid(), NODE, health(book).alert_cluster_us)
    return entries.JobsOverdue(second(90_000), (), reminders=(item,))


def succeed(book):
    [execution] = book.state.open.values()
    book.end(execution, at=199)


def edit(book):
    book.put(cursor=199, command="faster")


def acknowledge(book):
    mark = Acknowledgment("", "anna", 0, 0, index=book.index)
    book.put(cursor=300, metadata=with_seen(book.state.named("job").job, mark).metadata)


def alerts(book, entry):
    """Deliver the pending notifications, apply an entry, and return the statuses in its notifications."""
    address = ("ops", "")
    while (queue := book.state.notices.queues.get(address)) and queue.waiting:
        book.apply(entries.NoticeTry(entry.cluster_us, (address,)))
        book.apply(entries.NoticeOutcome(entry.cluster_us, ((queue.head.message, *address, ""),)))
    book.apply(entry)
    queue = book.state.notices.queues.get(address)
    return [one.notice.status for one in queue.waiting.values()] if queue else []


@pytest.mark.parametrize("finding", [overdue, hung])
@pytest.mark.parametrize("change", [succeed, edit])
def test_a_job_that_has_succeeded_or_was_edited_meanwhile_is_not_overdue(book, finding, change):
    entry = finding(book)
    change(book)
    assert (alerts(book, entry), health(book).overdue) == ([], None)


@pytest.mark.parametrize("change", [succeed, acknowledge])
def test_an_alert_that_was_resolved_or_acknowledged_meanwhile_is_not_repeated(book, change):
    book.apply(overdue(book))
    entry = reminder(book)
    change(book)
    assert alerts(book, entry) == []


@pytest.mark.parametrize("finding", [overdue, hung, reminder])
def test_a_finding_that_is_proposed_twice_causes_one_alert(book, finding):
    if finding is reminder:
        book.apply(overdue(book))
    entry = finding(book)
    assert [alerts(book, entry), alerts(book, entry)] == [["overdue"], []]
