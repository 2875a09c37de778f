"""How the reports of standalone jobs, and their absence, appear in notifications, summaries and counters."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.notify.machines import with_jobs
from meshcron.domain.model import Job, Status
from meshcron.domain.notices import Message, Notice
from meshcron.domain.standalone import Counts
from meshcron.formats import entries
from meshcron.formats.messages import JobReports, Report, ResultItem
from meshcron.runtime.notify.text import Formatter
from tests.unit.core.book import Book
from tests.unit.core.catalog.notifying import add, waiting
from tests.unit.core.disk import ending, second


@pytest.fixture
def book() -> Book:
    """Two machines hold a standalone job. The receiver `ops` gets events, and `daily` gets a summary."""
    book = Book(members=2)
    book.apply(entries.MemberTags(tuple(entries.Described(number, {}, {}) for number in (1, 2))))
    add(book)
    add(book, "daily", digest="07:00", on=())
    book.apply(entries.SummaryDue(receiver="daily", cluster_us=second(0), wall_us=second(0)))
    book.put(standalone=True)
    return book


def report(book: Book, member: int, **fields: object) -> None:
    holder = book.state.holders.get(book.uid(), member)
    reports = JobReports(holder.uid, holder.grant, (Report(number=holder.number + 1, **fields),), 0)
    book.apply(entries.LocalRuns(second(200), holder.node_id, second(200), (reports,)))


def be_silent(book: Book) -> None:
    job = book.state.named("job")
    tick = entries.LocalTick(job.uid, job.revision, job.epoch, second(1), second(100), second(101), False, False)
    book.apply(entries.LocalTicks(second(100), second(100), 0, (tick,)))
    book.apply(entries.HoldersSilent(second(100), ((job.uid, 2),)))


def rendered(*notices: Notice, page: str = "") -> list[str]:
    found = Formatter(lambda: page).render(Message(id="m", receiver="ops", notices=notices))
    return [found.title, *found.text.splitlines()]


def summary(book: Book) -> list[str]:
    book.apply(entries.SummaryDue(receiver="daily", cluster_us=second(300), wall_us=second(300)))
    [queued] = book.state.notices.queues["daily", ""].waiting.values()
    return rendered(queued.notice, *queued.rest)


def test_the_notification_for_a_silent_standalone_machine_says_not_reported_instead_of_missed(book):
    """The machine of a standalone job sends no report, but may still have run the job. The notification says so."""
    be_silent(book)
    [notice] = waiting(book)["ops", ""]
    # The unreported run has no record, so the notification links to the job's page.
    assert rendered(notice, page="http://one") == [
        "job was not reported by agent2",
        "job was not reported by agent2.",
        "Reason: no report from agent2; it may have run",
        "Since: Fri 15 Jan, 08:00 UTC",
        "Read more: http://one/ui/jobs/job",
    ]
    assert (notice.run_id, notice.execution_id) == ("", "")
    assert summary(book)[0] == "Summary: 0 runs, nothing failed, no report from 1 machine"


def test_a_notification_title_counts_unreported_jobs_separately_from_missed_jobs():
    silent = [Notice(event="missed", job=job, at_wall_us=1, agent="nas", reason="no report from nas") for job in "ab"]
    missed = Notice(event="missed", job="c", at_wall_us=1)
    assert rendered(*silent, missed)[0] == "2 jobs were not reported, c did not run"


def test_a_record_of_merged_standalone_runs_counts_as_that_many_runs(book):
    report(book, 2, kind="position", counts=Counts(80, 21, 1), merged=(second(1), second(120)))
    reason = "older runs, merged: 80 succeeded, 21 failed, 1 skipped"
    assert rendered(*waiting(book)["ops", ""])[1:] == [
        "job failed on agent2.",
        f"Reason: {reason}",
        "Until: Fri 15 Jan, 08:02 UTC",
        "Read more: meshcron history job",
    ]
    counts = book._catalog.run_counts[book.uid()]
    assert (counts.ended, counts.skipped) == ({Status.SUCCESS: 80, Status.FAILED: 21}, {"merged": 1})
    lines = summary(book)
    assert (lines[0], lines[4], lines[7]) == (
        "Summary: 101 runs, 1 job failed",
        f"  job, 21 times: {reason}",
        f"  job: {reason}",
    )


def test_the_daily_summary_counts_the_run_of_each_machine_of_a_standalone_job(book):
    for member, code in ((1, 1), (2, 0)):
        ended = ending(code, finished_wall_us=second(2))
        result = ResultItem(execution_id="", kind="ended", success=not code, started_wall_us=second(1), ending=ended)
        counts = Counts(succeeded=1 - code, failed=code)
        report(book, member, kind="ended", counts=counts, tick_wall_us=second(1), run=1, revision=1, result=result)
    assert summary(book)[0] == "Summary: 2 runs, 1 job failed"


@pytest.mark.parametrize(
    ("event", "line", "affected"),
    [
        ("no_quorum", "Only standalone jobs start, unless only nas is cut off from the others.", "b"),
        (
            "machine_down",
            "If it is only cut off, its standalone jobs still run, and their results arrive when it is back.",
            "a, b",
        ),
    ],
)
def test_outage_notifications_say_that_standalone_jobs_still_run(event, line, affected):
    jobs = [Job(name=name, schedule="@daily", command="true", standalone=name == "a") for name in "ab"]
    notice = Notice(event=event, job="", agent="nas", at_wall_us=1)
    assert rendered(with_jobs(notice, jobs))[-3:-1] == [line, f"Affected jobs: {affected}"]
    assert line not in rendered(with_jobs(notice, jobs[1:]))


def test_a_delayed_log_entry_does_not_move_the_cursor_of_a_standalone_job_backward() -> None:
    """Removing the machine of a standalone job advances the job's cursor. An entry for an earlier tick is committed
    afterwards. The cursor must not move back, or ticks would be handled twice."""
    book = Book(members=2)
    book.apply(entries.MemberTags((entries.Described(2, {"role": "laptop"}, {}),)))
    book.put(standalone=True, tags={"role": "laptop"})
    job = book.state.named("job")
    first = job.next_wall_us
    tick = entries.LocalTick(job.uid, job.revision, job.epoch, first, first, first + 1_000_000, False, False)
    book.apply(entries.Roster((book.state.members[1].node_id,)))
    book.apply(entries.MemberRemove(2, second(5)))
    book.apply(entries.LocalTicks(second(5), second(5), 0, (tick,)))
    assert (job.cursor_wall_us, job.next_wall_us) == (second(5), tick.next_wall_us)
