"""Creating, editing and deleting jobs in the catalog. Stale entries are rejected, and open executions keep their
definition."""

from __future__ import annotations

import pytest

from meshcron.core.catalog import jobs
from meshcron.core.catalog.entry_context import Applied, DecideAgain
from meshcron.domain.commands import JobResponse
from meshcron.domain.model import Job
from meshcron.errors import Conflict
from meshcron.formats import entries
from meshcron.formats.messages import StartedItem
from meshcron.formats.rows import LogPosition
from tests.unit.core.book import Book
from tests.unit.core.disk import contents, second

UID = 3
"""The uid and the revision of the first job: the index of its entry."""


@pytest.fixture
def book() -> Book:
    """A cluster with one member and no jobs."""
    return Book()


def response_of(applied: Applied) -> JobResponse:
    assert isinstance(applied.outcome, JobResponse)
    return applied.outcome


# ---- creating and replacing


def test_the_response_to_creating_a_job_describes_the_new_job(book: Book) -> None:
    """The response has the new job's uid, revision, creation time and next tick, and shows no runs yet."""
    # The uid and the revision both equal the log index of the entry that created the job.
    created = response_of(book.put(cursor=5))
    assert created.created
    assert (created.view.uid, created.view.revision) == (UID, UID)
    assert (created.view.created_wall_us, created.view.next_wall_us) == (second(5), second(6))
    assert (created.view.last_status, created.view.open_runs) == ("", 0)
    assert book.state.job_view("job") == created.view


def test_editing_a_job_keeps_its_uid_creation_time_and_success_count(book: Book) -> None:
    """A job runs once, and then its command is edited. The job gets a new revision, but remains the same job."""
    # The new revision is the log index of the edit. The response says from which tick the edit takes effect.
    book.put()
    book.end(book.launch(1).opened[0])
    edited = response_of(book.put(command="false", cursor=9))
    assert not edited.created
    assert (edited.view.uid, edited.view.revision) == (UID, book.index)
    assert edited.view.job.command == "false"
    assert (edited.view.created_wall_us, edited.view.success_count) == (second(0), 1)
    assert edited.holds_from_wall_us == second(10)


@pytest.mark.parametrize(("seen_revision", "seen_cursor"), [(1, 0), (0, 0), (UID, 3)])
def test_a_job_edit_is_not_applied_if_the_job_has_changed_since_the_leader_read_it(
    book: Book, seen_revision: int, seen_cursor: int
) -> None:
    """The log entry of an edit contains the job's revision and cursor as the leader read them. If either has changed
    since, the entry has no effect, and the leader handles the edit again."""
    book.put()
    before = contents(book.state)
    put = entries.JobPut(
        job=Job(name="job", schedule="@daily"),
        seen_revision=seen_revision,
        seen_cursor_wall_us=second(seen_cursor),
        wall_us=second(4),
        cursor_wall_us=second(4),
        next_wall_us=0,
    )
    assert isinstance(book.apply(put).outcome, DecideAgain)
    assert contents(book.state) == {**before, "applied": LogPosition(4, 1, 4)}


def test_the_second_of_two_edits_of_one_revision_is_not_applied(book: Book) -> None:
    """Two edits are both based on one revision. The first creates the next, so the second is rejected as stale."""
    book.put()
    put = entries.JobPut(
        job=Job(name="job", schedule="@daily"),
        seen_revision=UID,
        seen_cursor_wall_us=second(0),
        wall_us=second(1),
        cursor_wall_us=second(1),
        next_wall_us=0,
    )
    response_of(book.apply(put))
    assert isinstance(book.apply(put).outcome, DecideAgain)
    assert book.state.jobs[UID].revision == UID + 1


def test_an_edit_of_a_deleted_job_is_not_applied(book: Book) -> None:
    """An edit that is based on the revision before the deletion must not recreate the job."""
    book.put()
    book.apply(entries.JobDelete(UID, UID))
    put = entries.JobPut(
        job=Job(name="job", schedule="@daily"),
        seen_revision=UID,
        seen_cursor_wall_us=second(0),
        wall_us=second(1),
        cursor_wall_us=second(1),
        next_wall_us=0,
    )
    assert isinstance(book.apply(put).outcome, DecideAgain)
    assert book.state.uids == {}


def test_a_job_that_is_edited_after_the_clock_was_set_back_follows_the_new_clock(book: Book) -> None:
    """Each time the clock is set back, the cluster increases a counter, the epoch. An edit schedules the job from the
    new time, so the job must also get the new epoch."""
    book.put()
    book.apply(entries.ClockStep(second(5), second(5), 0, -60_000_000))
    book.put(cursor=-50)
    assert book.state.jobs[UID].epoch == 1


# ---- revisions that open executions use


def test_an_unfinished_execution_keeps_the_old_command_when_its_job_is_edited(book: Book) -> None:
    """Two executions are armed, and then the job's command is edited. The old version of the job is kept until both
    have ended."""
    book.put(command="old")
    first, other = book.launch(1).opened[0], book.launch(2).opened[0]
    book.put(command="new")
    old = book.state.definition(UID, first.revision)
    assert old is not None
    assert old.command == "old"
    book.end(first)
    assert book.state.definition(UID, first.revision) == old
    book.end(other)
    assert book.state.definition(UID, first.revision) is None
    assert len(book.disk.load().jobs) == 1


def test_every_revision_with_an_open_execution_is_kept(book: Book) -> None:
    for tick in (1, 2, 3):
        book.put(command=f"revision of {tick}", cursor=tick - 1)
        book.launch(tick)
    named = [book.state.definition(UID, one.revision) for one in book.state.open.values()]
    assert [job.command for job in named if job] == [f"revision of {tick}" for tick in (1, 2, 3)]


def test_an_edit_without_open_executions_deletes_the_old_definition(book: Book) -> None:
    book.put()
    book.put(command="new")
    assert [row.definition.count('"new"') for row in book.disk.load().jobs] == [1]


# ---- disabling


def test_disabling_a_job_stops_armed_executions_but_not_running_ones(book: Book) -> None:
    """A job is disabled while one execution is running and another is armed. The running one finishes normally. The
    armed one is recorded as `skipped` once its machine confirms that it was stopped."""
    book.put()
    running = book.launch(1).opened[0]
    book.apply(entries.Started((StartedItem(running.id, second(1)),)))
    armed = book.launch(2).opened[0]
    applied = book.put(disabled=True)
    assert [(one.id, one.stop) for one in applied.stopping] == [(armed.id, "leave")]
    assert book.records == [(1, "running", ""), (2, "armed", "")]
    book.end(armed, "skipped")
    book.end(running)
    assert book.records == [(1, "success", ""), (2, "skipped", "")]


def test_disabling_a_job_records_its_pending_runs_as_skipped(book: Book) -> None:
    """A job has a pending retry and a queued run when it is disabled. Both are recorded as `skipped`, so that no run
    goes missing (P2)."""
    book.put(retries=3, concurrency="queue")
    book.end(book.launch(1).opened[0], success=False)
    book.queue(2)
    book.put(disabled=True, retries=3, concurrency="queue", cursor=2)
    assert sorted(book.records) == [(1, "failed", ""), (1, "skipped", "stopped"), (2, "skipped", "stopped")]
    assert book.pending == {}


# ---- deleting


def test_a_deleted_job_without_open_executions_is_removed_at_once(book: Book) -> None:
    """The job's history is removed too. The response shows the job as it was before the deletion."""
    book.put()
    book.end(book.launch(1).opened[0])
    deleted = response_of(book.apply(entries.JobDelete(UID, UID)))
    assert (deleted.view.job.name, deleted.view.success_count) == ("job", 1)
    assert deleted.open_executions == ()
    assert book.state.uids == {}
    loaded = book.disk.load()
    assert (loaded.jobs, loaded.job_states, book.records) == ([], [], [])


def test_a_deleted_job_is_kept_internally_until_its_last_execution_ends(book: Book) -> None:
    """A job is deleted while one execution is running and another is armed. The armed one is stopped, and the running
    one continues. The job disappears for users at once, and from the database when both have ended."""
    book.put()
    running = book.launch(1).opened[0]
    book.apply(entries.Started((StartedItem(running.id, second(1)),)))
    armed = book.launch(2).opened[0]
    applied = book.apply(entries.JobDelete(UID, UID))
    assert [one.id for one in applied.stopping] == [armed.id]
    assert response_of(applied).open_executions == tuple(sorted((running.public_id, armed.public_id)))
    assert book.state.named("job") is None
    assert book.state.job_name(UID) == "job"
    assert book.state.definition(UID, UID) is not None
    book.end(armed, "skipped")
    assert book.records == [(1, "running", "")]
    book.end(running)
    assert book.records == []
    assert book.state.job_name(UID) is None
    assert book.disk.load().jobs == []


def test_the_response_to_deleting_a_job_lists_a_limited_number_of_its_unfinished_executions(
    book: Book, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A job with three unfinished executions is deleted, and all three are stopped. The test sets the limit to two, so
    the response lists only two."""
    # The response is cached and replicated, so its size must be bounded.
    monkeypatch.setattr(jobs, "OPEN_NAMED_MAX", 2)
    book.put()
    first, second_, third = (book.launch(tick).opened[0] for tick in (1, 2, 3))
    applied = book.apply(entries.JobDelete(UID, UID))
    assert response_of(applied).open_executions == (first.public_id, second_.public_id)
    assert {one.id for one in applied.stopping} == {first.id, second_.id, third.id}


def test_deleting_a_job_eventually_removes_all_its_revisions(book: Book) -> None:
    """An old revision is kept while an open execution uses it, and removed when that execution ends."""
    book.put()
    first = book.launch(1).opened[0]
    book.put(command="new", cursor=1)
    second_one = book.launch(2).opened[0]
    book.apply(entries.JobDelete(UID, book.state.jobs[UID].revision))
    book.end(second_one)
    assert book.state.definition(UID, first.revision) is not None
    book.end(first)
    assert book.disk.load().jobs == []
    assert book.disk.load().job_states == []


def test_a_failed_run_of_a_deleted_job_is_not_retried(book: Book) -> None:
    book.put(retries=5)
    execution = book.launch(1).opened[0]
    book.apply(entries.JobDelete(UID, UID))
    assert book.end(execution, success=False).closed[0].status == "failed"
    assert book.pending == {}


def test_the_name_of_a_deleted_job_can_be_reused_at_once(book: Book) -> None:
    """The new job has its own uid, and a result of the old job does not count for it."""
    book.put()
    old = book.launch(1).opened[0]
    book.apply(entries.JobDelete(UID, UID))
    book.put()
    book.end(old)
    view = book.state.job_view("job")
    assert view is not None
    assert (view.uid, view.success_count) == (UID + 3, 0)


@pytest.mark.parametrize(("uid", "revision"), [(UID, 1), (77, 77)])
def test_a_job_deletion_is_not_applied_if_the_job_has_changed_or_is_already_gone(
    book: Book, uid: int, revision: int
) -> None:
    """The log entry that deletes a job names the job's uid and revision. If another request has edited or deleted the
    job first, the entry changes nothing, and the leader handles the deletion again."""
    book.put()
    assert isinstance(book.apply(entries.JobDelete(uid, revision)).outcome, DecideAgain)
    assert book.state.job_view("job") is not None


def test_a_job_with_children_cannot_be_deleted(book: Book) -> None:
    """The conflict names the child. The parent can be deleted after its child is."""
    book.put("parent")
    book.put("child", parent_jobs=("parent",))
    refused = book.apply(entries.JobDelete(UID, UID))
    assert isinstance(refused.outcome, Conflict)
    assert "child" in str(refused.outcome)
    book.apply(entries.JobDelete(UID + 1, UID + 1))
    response_of(book.apply(entries.JobDelete(UID, UID)))


def test_deleting_a_job_drops_its_pending_retry(book: Book) -> None:
    """The job's history is deleted too, so the dropped retry gets no record."""
    book.put(retries=3)
    book.end(book.launch(1).opened[0], success=False)
    book.apply(entries.JobDelete(UID, UID))
    assert book.pending == {}
    assert book.records == []


def test_an_ephemeral_job_is_deleted_after_its_first_success() -> None:
    """A failed run does not delete an ephemeral job."""
    book = Book()
    book.put(ephemeral=True)
    book.end(book.launch(1).opened[0], success=False)
    assert book.state.named("job") is not None
    book.end(book.launch(2).opened[0], success=True)
    assert book.state.named("job") is None
    assert not book.state.open


def test_an_ephemeral_job_with_a_child_is_not_deleted() -> None:
    """Otherwise the child would wait for a parent that no longer exists."""
    book = Book()
    book.put(ephemeral=True)
    book.put("after", schedule="@manually", parent_jobs=("job",))
    book.end(book.launch(1).opened[0], success=True)
    assert book.state.named("job") is not None
