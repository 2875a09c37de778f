"""A shutdown is the normal end of a `@reboot` job's run."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core.catalog.state import policy
from meshcron.domain.constants import INDEFINITE_US
from meshcron.domain.reasons import AGENT_SILENT, MACHINE_RESTARTED, SLEPT_TOO_LONG
from meshcron.formats import entries
from tests.unit.core.book import Book
from tests.unit.core.catalog.notifying import add, waiting
from tests.unit.core.disk import member, second

KILLED = ("killed", MACHINE_RESTARTED)
HOST = member(1).name
REMEDY = "(if it runs until the shutdown: meshcron set job --overdue-after never)"


def cluster(**job):
    book = Book(members=2)
    book.put(**{"schedule": "@reboot", **job})
    return book


def with_children(book):
    for when in ("success", "failure", "always"):
        book.put(f"on-{when}", schedule="@manually", parent_jobs=("job",), when=when)
    return book


def start(book, at, *, trigger="reboot", targets=(1,)):
    opened = book.launch(at, trigger=trigger, moves=False, run_id=f"{book.uid()}-b1-{at}", targets=targets).opened
    return opened[0] if len(targets) == 1 else opened


def shut_down(book, execution, at, kind="ended", reason=MACHINE_RESTARTED):
    """Apply a failure with some output, or with the kind `lost`, a result without an exit status."""
    entry = book.result(execution, kind, success=False, at=at, reason=reason)
    (item,) = entry.items
    book.apply(replace(entry, items=(replace(item, ending=item.ending and replace(item.ending, output_bytes=5)),)))


def results(book):
    return [(status, reason) for _, status, reason in book.records]


def problems(book):
    return [problem.reason for one in book.state.health.of(book.uid()) for problem in one.problems]


def started_children(book):
    return sorted(book.state.job_name(run.uid) for run in book.waiting if run.kind == "child")


@pytest.mark.parametrize("trigger", ["reboot", "manual"])
@pytest.mark.parametrize("kind", ["ended", "lost"], ids=["shutdown", "power loss"])
def test_a_restart_of_the_machine_kills_the_run_and_nothing_follows(kind, trigger):
    book = with_children(cluster(retries=2, on_lost="rerun", pause_after=1))
    add(book, on=("failure", "missed", "output", "success", "recovery"))
    add(book, "check", kind="ping")
    add(book, "daily", digest="0 7 * * *")
    book.apply(entries.SummaryDue(cluster_us=second(0), wall_us=second(0), receiver="daily"))
    shut_down(book, start(book, 1, trigger=trigger), 5, kind)
    job = book.state.named("job")
    assert (results(book), problems(book), book.pending, waiting(book)) == ([KILLED], [], {}, {})
    assert (job.last_status, job.error_count, job.job.paused_until, book.state.summaries.jobs) == ("killed", 0, 0, {})


@pytest.mark.parametrize(("kind", "status"), [("ended", "failed"), ("lost", "lost")])
@pytest.mark.parametrize("schedule", ["@daily", "@manually"])
def test_a_restart_is_a_failure_for_other_schedules(schedule, kind, status):
    book = cluster(schedule=schedule)
    shut_down(book, start(book, 1, trigger="manual"), 5, kind)
    assert (results(book), problems(book)) == ([(status, MACHINE_RESTARTED)], [MACHINE_RESTARTED])


def test_a_run_that_a_boot_started_is_killed_even_if_the_schedule_has_changed_since():
    book = cluster()
    execution = start(book, 1)
    book.put(schedule="@manually")
    shut_down(book, execution, 5)
    assert results(book) == [KILLED]


def test_a_run_that_exceeded_its_timeout_before_the_shutdown_has_failed():
    book, reason = cluster(), f"{MACHINE_RESTARTED}; it exceeded its timeout of 1 s while the agent was down"
    shut_down(book, start(book, 1), 5, reason=reason)
    assert results(book) == [("failed", reason)]


@pytest.mark.parametrize(
    ("kind", "reason", "stays"),
    [
        ("ended", MACHINE_RESTARTED, False),
        ("lost", MACHINE_RESTARTED, False),
        ("lost", AGENT_SILENT, False),
        ("ended", "exit code 1", True),
        ("ended", "killed by signal 9", True),
        ("timeout", "it exceeded its timeout of 1 s", True),
    ],
)
def test_a_shutdown_clears_an_earlier_failure_only_if_the_machine_caused_it(kind, reason, stays):
    """The job had another schedule when it failed. A cleared failure no longer counts for `pause_after` either."""
    book = cluster(schedule="@manually", pause_after=2)
    shut_down(book, start(book, 1, trigger="manual"), 5, kind, reason)
    book.put(schedule="@reboot", pause_after=2)
    assert problems(book) == [reason]
    shut_down(book, start(book, 10), 15)
    assert problems(book) == ([reason] if stays else [])
    shut_down(book, start(book, 20), 25, reason="exit code 2")
    assert book.state.named("job").job.paused_until == (INDEFINITE_US if stays else 0)


def test_a_shutdown_does_not_clear_the_failure_of_another_machine():
    book = cluster(schedule="@manually")
    shut_down(book, start(book, 1, trigger="manual", targets=(2,)), 5)
    book.put(schedule="@reboot")
    shut_down(book, start(book, 10), 15)
    assert problems(book) == [MACHINE_RESTARTED]


@pytest.mark.parametrize("on_lost", ["lost", "rerun"])
@pytest.mark.parametrize("why", [AGENT_SILENT, SLEPT_TOO_LONG])
@pytest.mark.parametrize("kind", ["ended", "lost"])
def test_a_late_report_of_the_restart_replaces_the_loss_and_cancels_its_rerun(kind, why, on_lost):
    book = cluster(on_lost=on_lost)
    execution = start(book, 1)
    shut_down(book, execution, 70, "lost", why)
    shut_down(book, execution, 200, kind)
    assert results(book) == [("killed", f"{MACHINE_RESTARTED}; was lost: {why}")]
    assert (problems(book), book.pending, book.state.named("job").error_count) == ([], {}, 0)


@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.parametrize(("succeeds", "children"), [(True, []), (False, ["on-always", "on-failure"])])
def test_a_run_on_two_machines_with_one_shutdown_starts_children_only_if_the_other_fails(succeeds, children, is_first):
    book = with_children(cluster())
    one, other = start(book, 1, trigger="manual", targets=(1, 2))
    steps = [lambda: shut_down(book, one, 5), lambda: book.end(other, success=succeeds, at=5)]
    for step in steps if is_first else reversed(steps):
        step()
    assert (started_children(book), book.state.progress) == (children, {})


def test_a_loss_that_turns_out_to_be_a_shutdown_starts_no_child_when_the_run_ends():
    book = with_children(cluster())
    one, other = start(book, 1, trigger="manual", targets=(1, 2))
    shut_down(book, one, 70, "lost", AGENT_SILENT)
    shut_down(book, one, 200)
    book.end(other, at=300)
    assert (started_children(book), book.state.progress) == ([], {})


@pytest.mark.parametrize(
    ("schedule", "before", "after"),
    [
        ("@reboot", f"job on {HOST} {REMEDY}", ""),
        ("@daily", f"job on {HOST}", f"job on {HOST}"),
    ],
)
def test_a_pause_ignores_a_running_reboot_job_once_it_is_never_overdue(schedule, before, after):
    book = cluster(schedule=schedule)
    execution = start(book, 1, trigger="manual")
    assert book.state.used_by(HOST) == before
    book.put(schedule=schedule, overdue_after_us=INDEFINITE_US)
    assert book.state.used_by(HOST) == after
    assert policy.uses_of(book.state, member(1)) == [execution]  # `when_idle` must not suspend the machine
