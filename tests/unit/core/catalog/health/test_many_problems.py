"""A job with a count has one health record, in which a whole room of machines can have a problem at once."""

from __future__ import annotations

import msgspec
import pytest

from meshcron.core.catalog.health.outcomes import PROBLEMS_MAX
from meshcron.core.leader.reports import REASON_CHARS_MAX
from meshcron.domain.constants import DAY_US
from meshcron.formats.messages import AGENT_WAS_AWAY
from meshcron.net.codec import MESSAGE_BYTES_MAX
from meshcron.service.health.status import Statuses
from tests.unit.core.catalog.notifying import add, waiting
from tests.unit.core.classroom import ROOM, classroom, launch_everywhere
from tests.unit.core.disk import second

COUNTED = {"role": "pc:100"}
EVERY_PC = pytest.mark.parametrize("tags", [{}, COUNTED], ids=["all", "count"])


def room(machines=ROOM, **fields):
    book = classroom(machines)
    add(book)
    book.put(**fields)
    return book


def status(book):
    """Return whether the job needs attention, and the machines with a problem."""
    found = Statuses(book.state, [], second(200)).of(book.state.named("job"))
    return found.needs_attention, sorted(one.machine for one in found.problems)


def machines(executions):
    return sorted(one.agent for one in executions)


def recoveries(book):
    return sum(one.event == "recovery" for one in waiting(book)["ops", ""])


@EVERY_PC
def test_a_job_fails_on_all_machines_of_a_room_until_it_has_succeeded_on_each(tags):
    book = room(tags=tags)
    first = launch_everywhere(book, 1)
    for one in first:
        book.end(one, success=False, at=2)
    job = book.state.named("job")
    assert Statuses(book.state, [], second(3)).of(job).why == ("The last run failed on 30 machines.",)
    assert (status(book), job.error_count) == ((True, machines(first)), 30)

    second_run = launch_everywhere(book, 10)
    for one in second_run[10:]:
        book.end(one, at=11)
    assert (status(book), recoveries(book)) == ((True, machines(first[:10])), 0)
    for one in second_run[:10]:
        book.end(one, success=False, at=12)
    assert (status(book), recoveries(book)) == ((True, machines(first[:10])), 0)
    assert (job.success_count, job.error_count) == (20, 40)

    for one in launch_everywhere(book, 20):
        book.end(one, at=21)
    assert (status(book), recoveries(book)) == ((False, []), 1)


@EVERY_PC
def test_late_successes_of_some_machines_do_not_hide_the_lost_executions_of_the_others(tags):
    """The room loses its network during a run. The 20 machines that were given up last return with a success."""
    book = room(tags=tags)
    run = launch_everywhere(book, 1)
    for one in run:
        book.end(one, "lost", at=2, reason="its agent is gone")
    for one in run[10:]:
        book.end(one, at=3)
    assert (status(book), recoveries(book)) == ((True, machines(run[:10])), 0)
    for one in run[:10]:
        book.end(one, at=4)
    assert (status(book), recoveries(book)) == ((False, []), 1)


@EVERY_PC
def test_the_missed_runs_that_a_job_tolerates_do_not_hide_its_failure(tags):
    book = room(tags=tags, overdue_after_us=7 * DAY_US, catch_up="skip")
    failing, *others = launch_everywhere(book, 1)
    book.end(failing, success=False, at=2)
    for one in others:
        book.end(one, "skipped", at=150, reason=AGENT_WAS_AWAY)
    assert status(book) == (True, [failing.agent])


def test_the_largest_record_fits_into_a_message_of_a_snapshot():
    book = room(machines=PROBLEMS_MAX + 1, tags=COUNTED)
    run = launch_everywhere(book, 1)
    for one in run:
        book.end(one, "failed", at=2, reason="\x01" * REASON_CHARS_MAX)  # the longest character in JSON
    assert status(book) == (True, ["", *machines(run[2:])])
    assert len(msgspec.json.encode(book.rows)) < MESSAGE_BYTES_MAX - 64 * 1024  # the rest is for the longest names


def test_a_record_that_has_overflowed_is_not_cleared_by_its_own_run():
    book = room(machines=PROBLEMS_MAX + 2, tags=COUNTED)
    failing, *others = launch_everywhere(book, 1)
    book.end(failing, success=False, at=2)
    for one in others:
        book.end(one, "lost", at=3)
    for one in others:
        book.end(one, at=4)
    assert (status(book)[0], recoveries(book)) == (True, 0)
    for one in launch_everywhere(book, 10):
        book.end(one, at=11)
    assert (status(book), recoveries(book)) == ((False, []), 1)


def test_the_missed_runs_that_a_job_tolerates_do_not_push_its_failure_out_of_the_record():
    book = room(machines=PROBLEMS_MAX + 5, tags=COUNTED, overdue_after_us=7 * DAY_US, catch_up="skip")
    failing, *others = launch_everywhere(book, 1)
    book.end(failing, success=False, at=2)
    for one in others:
        book.end(one, "skipped", at=150, reason=AGENT_WAS_AWAY)
    assert status(book)[0]
