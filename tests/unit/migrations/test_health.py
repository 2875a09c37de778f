"""The leader commits the problems that only the history of old data shows."""

from __future__ import annotations

import asyncio

import pytest

from meshcron import containment
from meshcron.core.catalog.state.health import HealthStates
from meshcron.domain.commands import RecordProblems
from meshcron.domain.model import Status
from meshcron.migrations.health import PROBLEMS_PER_ENTRY, REASON_CHARS_MAX, derive_health
from tests.unit.api.api_fake import FakeCluster
from tests.unit.api.samples import run


class OldCluster(FakeCluster):
    """A fake cluster that accepts the conversion."""

    def _apply(self, command):
        if not isinstance(command, RecordProblems):
            return super()._apply(command)
        self.health.is_derived = command.is_last
        return None

    def convert(self):
        """Drop the health records, which old data lacks. Return the problems that the conversion commits, by job."""
        self.health = HealthStates()
        asyncio.run(asyncio.wait_for(derive_health(self.service()), 10))
        return [(self.job_name(uid), problem) for command, _ in self.commands for uid, problem in command.items]


@pytest.fixture
def cluster():
    found = OldCluster()
    found.add_job("a")
    return found


def test_a_job_has_a_problem_on_each_machine_where_its_last_run_failed(cluster):
    for name in ("new", "recovered"):
        cluster.add_job(name)
    run(cluster, "recovered", "r1", one=Status.FAILED)
    run(cluster, "recovered", "r2", one=Status.SUCCESS)
    run(cluster, "a", "r3", one=Status.FAILED, two=Status.FAILED, six=Status.SUCCESS)
    found = [(name, one.kind, one.status, one.run_id, one.machine) for name, one in cluster.convert()]
    assert found == [("a", "failure", "failed", "r3", "one"), ("a", "failure", "failed", "r3", "two")]
    assert cluster.health.is_derived


def test_a_missed_run_is_a_problem(cluster):
    missed = cluster.add_execution("a", Status.SKIPPED, reason="missed: nobody could run it in time")
    [(_, problem)] = cluster.convert()
    assert (problem.kind, problem.run_id, problem.due_wall_us) == ("missed", missed.run_id, missed.scheduled_wall_us)


def test_a_failure_whose_record_was_pruned_is_found_in_the_counters(cluster):
    failed = cluster.add_execution("a", Status.FAILED)
    cluster.rows.clear()
    [(_, problem)] = cluster.convert()
    assert (problem.status, problem.run_id, problem.ended_wall_us) == ("failed", "", failed.finished_wall_us)


def test_a_history_that_cannot_be_read_neither_stops_the_conversion_nor_hides_a_failure(cluster, monkeypatch):
    cluster.add_job("well")
    cluster.add_execution("a", Status.FAILED)
    monkeypatch.setattr(containment, "is_enabled", True)
    monkeypatch.setattr(cluster, "history", lambda **_: 1 / 0)
    assert [(name, problem.status) for name, problem in cluster.convert()] == [("a", "failed")]
    assert cluster.health.is_derived


def test_the_conversion_waits_until_the_applied_entries_are_on_disk(cluster, monkeypatch):
    """A new leader has just applied the end of the old log, which has a missed run."""
    cluster.add_execution("a", Status.SKIPPED, reason="missed: nobody could run it in time")
    unwritten, lags = cluster.rows.pop(), [0, 1, 1]

    def applied_index():
        if not (lag := lags.pop() if lags else 0):
            cluster.rows = [unwritten]
        return cluster.index - lag

    monkeypatch.setattr(cluster, "applied_index", applied_index)
    assert [problem.kind for _, problem in cluster.convert()] == ["missed"]


@pytest.mark.parametrize(("count", "sizes"), [(0, [0]), (PROBLEMS_PER_ENTRY, [PROBLEMS_PER_ENTRY, 0])])
def test_the_problems_are_split_and_shortened_to_fit_into_log_entries(cluster, count, sizes):
    for number in range(count):
        cluster.add_job(f"job{number}")
        cluster.add_execution(f"job{number}", Status.FAILED, reason="x" * 2 * REASON_CHARS_MAX)
    assert all(len(problem.reason) == REASON_CHARS_MAX for _, problem in cluster.convert())
    assert [(len(command.items), command.is_last) for command, _ in cluster.commands] == [(n, not n) for n in sizes]


def test_complete_records_are_left_alone(cluster):
    cluster.add_execution("a", Status.FAILED)
    asyncio.run(derive_health(cluster.service()))
    assert cluster.commands == []
