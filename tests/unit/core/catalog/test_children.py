"""Child jobs: when the result of one or several parents triggers a run, and what the child learns about its parent."""

from __future__ import annotations

import pytest

from tests.unit.core.book import Book
from tests.unit.core.disk import second


@pytest.fixture
def book() -> Book:
    """A cluster with one member and one job, whose cursor is at second 0."""
    book = Book()
    book.put()
    return book


@pytest.mark.parametrize(
    ("when", "kind", "success", "runs"),
    [
        ("success", "ended", True, True),
        ("success", "ended", False, False),
        ("success", "lost", False, False),
        ("failure", "ended", True, False),
        ("failure", "ended", False, True),
        ("failure", "timeout", False, True),
        ("failure", "lost", False, True),
        ("always", "ended", True, True),
        ("always", "killed", False, True),
        ("always", "skipped", False, False),
    ],
)
def test_a_child_job_runs_only_if_the_result_of_its_parent_matches_its_when_field(
    book: Book, when: str, kind: str, success: bool, runs: bool
) -> None:
    """Each case combines a value of `when` with a result of the parent. A skipped parent triggers no child, even with
    `when: always`."""
    book.put("child", parent_jobs=("job",), when=when)
    book.end(book.launch(1).opened[0], kind, success=success, at=60)  # type: ignore[arg-type]
    pending = [(row.kind, row.uid, row.due_cluster_us) for row in book.waiting]
    assert pending == ([("child", book.uid("child"), second(60))] if runs else [])


def test_each_parent_run_triggers_a_separate_child_run(book: Book) -> None:
    book.put("child", parent_jobs=("job",))
    runs = set()
    for tick in (1, 2):
        book.end(book.launch(tick).opened[0])
        (key,) = book.pending
        (opened,) = book.launch_pending(key).opened
        runs.add(opened.run_id)
        assert (opened.trigger, opened.attempt) == ("parent", 1)
    assert len(runs) == 2


def test_a_child_waits_for_the_last_attempt_of_its_parent() -> None:
    """A failed attempt with a pending retry does not end the parent's run."""
    book = Book()
    book.put(retries=1)
    book.put("child", parent_jobs=("job",), when="always")
    book.end(book.launch(1).opened[0], success=False)
    (row,) = book.waiting
    assert row.kind == "retry"
    book.end(book.launch_pending(row.key).opened[0])
    assert [row.kind for row in book.pending.values()] == ["child"]


def test_a_child_waits_until_its_parent_has_finished_on_every_agent() -> None:
    """A failure on one agent makes the parent's run a failure, in whatever order the executions end."""
    for order in ((0, 1, 2), (2, 1, 0), (1, 0, 2)):
        book = Book(members=3)
        book.put()
        book.put("good", parent_jobs=("job",), when="success")
        book.put("bad", parent_jobs=("job",), when="failure")
        opened = book.launch(1, targets=(1, 2, 3)).opened
        for at, which in enumerate(order, 1):
            assert book.waiting == []
            book.end(opened[which], success=which != 0, at=at)
        assert [row.uid for row in book.pending.values()] == [book.uid("bad")]


def test_a_child_waits_for_a_parent_retry_on_any_agent() -> None:
    """The parent succeeds on one agent and fails on the other. The child is triggered only after the retry."""
    book = Book(members=2)
    book.put(retries=1)
    book.put("child", parent_jobs=("job",))
    one, other = book.launch(1, targets=(1, 2)).opened
    book.end(one, success=False)
    book.end(other)
    (row,) = book.waiting
    assert (row.kind, row.node_id) == ("retry", one.node_id)
    book.end(book.launch_pending(row.key, targets=(1,)).opened[0])
    assert [row.kind for row in book.waiting] == ["child"]


def test_a_disabled_child_does_not_run(book: Book) -> None:
    """No run of the disabled child is left pending for later."""
    book.put("child", parent_jobs=("job",), disabled=True)
    book.end(book.launch(1).opened[0])
    assert book.pending == {}


def test_a_chain_of_child_jobs_runs_in_order(book: Book) -> None:
    book.put("second", parent_jobs=("job",))
    book.put("third", parent_jobs=("second",))
    book.end(book.launch(1).opened[0])
    for name in ("second", "third"):
        (row,) = book.pending.values()
        assert row.uid == book.uid(name)
        book.end(book.launch_pending(row.key).opened[0])
    assert book.pending == {}


def parent_variables(book: Book) -> dict[str, str]:
    """Return the MESHCRON_PARENT* variables of the child's waiting run, without that prefix."""
    (row,) = book.waiting
    found = row.env or {}
    return {name.removeprefix("MESHCRON_PARENT"): value for name, value in found.items()}


def test_a_child_gets_the_parent_result_in_its_environment() -> None:
    """A child run gets variables with the name, status, exit code and run ID of its parent."""
    book = Book()
    book.put()
    book.put("child", parent_jobs=("job",), when="always")
    parent = book.launch(1).opened[0]
    book.end(parent, success=False)
    assert parent_variables(book) == {"": "job", "_STATUS": "failed", "_EXIT_CODE": "1", "_RUN": parent.run_id}


def test_a_child_sees_a_failure_if_its_parent_failed_on_one_of_two_agents() -> None:
    """The parent job fails on one agent, and then succeeds on the other. The child job's environment reports the
    parent's status as `failed`."""
    book = Book(members=2)
    book.put()
    book.put("child", parent_jobs=("job",), when="failure")
    one, two = book.launch(1, targets=(1, 2)).opened
    book.end(one, success=False)
    book.end(two)
    # The exit code is empty, because only the last execution's code is known by then.
    assert parent_variables(book) == {"": "job", "_STATUS": "failed", "_EXIT_CODE": "", "_RUN": one.run_id}


def test_a_child_that_is_left_with_one_parent_forgets_what_the_others_have_triggered() -> None:
    book = Book()
    book.put()
    book.put("other")
    book.put("child", parent_jobs=("job", "other"))
    book.end(book.launch(1, "other").opened[0])
    book.pair()
    book.put("child", parent_jobs=("job",))
    assert list(book.state.joins) == [book.uid("child")]
    book.end(book.launch(1).opened[0])
    assert [row.kind for row in book.pending.values()] == ["child"]
