"""The rules that the catalog enforces for rollouts and `only_if` checks, whatever a leader proposes."""

from __future__ import annotations

import pytest

from meshcron.formats import entries
from tests.unit.core.book import Book
from tests.unit.core.disk import member, second


def rollout(**job):
    """Launch a run on three machines with `max_parallel=1`, and start it on the first."""
    book = Book(members=3)
    book.put(max_parallel=1, **job)
    book.launch(1, targets=(1, 2, 3))
    take_turn(book, 1)
    return book


def take_turn(book, number):
    [row] = [row for row in book.waiting if row.is_rollout_step and row.node_id == member(number).node_id]
    book.launch(1, moves=False, run_id=row.run_id, pending_key=row.key, targets=(number,))


def running(book):
    [execution] = book.state.open.values()
    return execution


def test_a_rollout_does_not_start_more_machines_than_max_parallel():
    book = rollout()
    take_turn(book, 2)
    assert running(book).node_id == member(1).node_id


@pytest.mark.parametrize("keep_going", [False, True])
def test_a_rollout_that_is_interrupted_by_a_cluster_recovery_does_not_start_its_child_job(keep_going):
    book = rollout(keep_going=keep_going)
    book.put("next", schedule="@manually", parent_jobs=("job",))
    book.end(running(book))
    book.apply(entries.Recovered(member(1), second(9), 1))
    assert (sorted(status for _, status, _ in book.records), book.pending) == (
        ["lost", "lost", "skipped", "success"],
        {},
    )


def test_a_run_is_lost_if_the_cluster_is_recovered_during_its_only_if_check():
    """A cluster is recovered while a job's `only_if` check is running. The recovery may have lost log entries that
    started the job's command. The run is therefore recorded as `lost`, and is not repeated."""
    book = rollout(only_if="true")
    assert running(book).is_check
    book.apply(entries.Recovered(member(1), second(9), 1))
    assert [status for _, status, _ in book.records] == ["lost"] * 3
    assert (book.waiting, len(book.state.late)) == ([], 1)


@pytest.mark.parametrize("only_if", ["", "true"])
def test_deleting_a_job_during_a_rollout_leaves_no_state(only_if):
    book = rollout(only_if=only_if, lock="db")
    job = book.state.named("job")
    book.apply(entries.JobDelete(job.uid, job.revision))
    book.end(running(book))
    assert (book.pending, book.state.open, book.state.locks.holders, book.disk.executions()) == ({}, {}, {}, [])
