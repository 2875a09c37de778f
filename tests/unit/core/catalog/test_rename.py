"""Renaming a job. Book checks after every entry that the rows give the same state."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.entry_context import DecideAgain
from meshcron.core.schedule.job_schedule import job_schedule
from meshcron.core.schedule.schedule import next_n
from meshcron.domain import commands
from meshcron.domain.constants import HOUR_US
from meshcron.errors import Conflict, PreconditionFailed, UnknownJob
from meshcron.formats import entries
from tests.unit.core.book import Book
from tests.unit.core.disk import second
from tests.unit.core.lab import Lab


@pytest.fixture
def book():
    return Book(members=2)


def renaming(book, old="job", new="new"):
    return entries.JobRename(book.uid(old), book.state.named(old).revision, new)


@pytest.mark.parametrize(
    "fields", [{"schedule": "H H * * *"}, {"schedule": "~ ~ * * *"}, {"schedule": "@daily", "jitter": HOUR_US}]
)
def test_a_rename_keeps_the_hashed_and_jittered_run_times(book, fields):
    def ticks(name):
        return next_n(job_schedule(book.state.named(name).job, 0), second(0), 5)

    book.put(**fields)
    book.put("other", **fields)
    before = ticks("job")
    assert ticks("other") != before
    for old, new, seed in (("job", "new", "job"), ("new", "newer", "job"), ("newer", "job", "")):
        book.apply(renaming(book, old, new))
        assert (ticks(new), book.state.named(new).job.schedule_seed, book.state.named(old)) == (before, seed, None)


def test_a_rename_keeps_the_history_and_the_open_and_pending_runs(book):
    book.put(retries=1, lock="db")
    book.put("child", parent_jobs=("job",))
    uid = book.uid()
    first, second_ = book.launch(1, targets=(1, 2)).opened
    book.end(first, success=False)
    book.queue(2, "lock")
    before = book.records, book.waiting, dict(book.state.open)
    book.apply(renaming(book))
    assert (book.uid("new"), (book.records, book.waiting, book.state.open)) == (uid, before)
    assert book.state.lock_holder("db") == "new on agent2"
    book.restart()
    book.end(second_)
    book.end(book.launch_pending(f"retry|{first.id}").opened[0])
    [started] = [row for row in book.waiting if row.kind == "child"]
    assert (started.env["MESHCRON_PARENT"], book.state.revisions) == ("new", {})


def test_a_child_job_of_two_parents_still_starts_if_the_parent_that_finished_first_is_renamed():
    book = Book()
    book.put()
    book.put("other")
    book.put("child", parent_jobs=("job", "other"))
    book.end(book.launch(1).opened[0])
    book.pair()
    book.apply(renaming(book, new="zeta"))
    assert book.state.named("child").job.parent_jobs == ("zeta", "other")
    book.put()
    assert book.state.job_view("job").dependents == ()
    book.end(book.launch(1, "other").opened[0])
    book.pair()
    assert [row.kind for row in book.waiting] == ["child"]


@pytest.mark.parametrize("meanwhile", ["job", "new"])
def test_a_rename_is_not_applied_if_the_job_was_edited_or_the_new_name_taken_meanwhile(book, meanwhile):
    book.put()
    entry = renaming(book)
    book.put(meanwhile)
    assert isinstance(book.apply(entry).outcome, DecideAgain)


def test_a_new_child_job_is_not_stored_if_its_parent_was_renamed_meanwhile(book):
    book.put()
    book.apply(renaming(book))
    assert isinstance(book.put("child", parent_jobs=("job",)).outcome, DecideAgain)


def test_a_job_that_runs_every_second_misses_no_tick_during_renames():
    lab = Lab().start()
    lab.put()
    lab.advance(0.5)
    for old, new in (("job", "a"), ("a", "b"), ("b", "c"), ("c", "d"), ("d", "e")):
        lab.advance(1)
        lab.ask(commands.RenameJob(old, new))
        lab.end_all()
    assert lab.records("e")[:5] == [(tick, "success", "") for tick in range(1, 6)]


def test_invalid_renames_are_rejected_and_a_repeated_rename_is_idempotent():
    lab = Lab().start()
    lab.put("job", "@manually")
    lab.put("other", "@manually")
    lab.put("once", "@manually", listed=False)
    asked = [("job", "other"), ("job", "job"), ("job", "once"), ("once", "new"), ("none", "new"), ("job", "new", 1)]
    refusals = [type(lab.ask(commands.RenameJob(*one))) for one in asked]
    assert refusals == [*[Conflict] * 4, UnknownJob, PreconditionFailed]
    first, again = (lab.ask(commands.RenameJob("job", "new"), "key") for _ in range(2))
    assert (first.view.job.name, again) == ("new", first)
