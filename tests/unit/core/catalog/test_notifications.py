"""Which receivers are notified of which events. The entry that ends a run also stores the notices about it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core.leader.placement.intents import NO_MEMBER
from meshcron.domain.model import Resource
from meshcron.domain.notices import NotifyRule
from meshcron.domain.reasons import NO_MATCH, reason_of
from meshcron.domain.results import UNINTENDED
from meshcron.formats import entries
from meshcron.formats.messages import AGENT_WAS_AWAY as AWAY
from meshcron.formats.messages import ResultItem
from tests.unit.core.book import Book
from tests.unit.core.catalog.notifying import add, run, waiting
from tests.unit.core.disk import second


@pytest.fixture
def book() -> Book:
    """A cluster with two members."""
    return Book(members=2)


def notifications(book: Book, name: str = "ops", to: str = "") -> list[tuple[str, str]]:
    """Return the pending notifications of a receiver as (event, agent)."""
    return [(one.event, one.agent) for one in waiting(book).get((name, to), [])]


def test_a_job_is_reported_as_recovered_only_when_a_run_succeeds_on_all_its_machines(book: Book) -> None:
    """A job runs on two machines. As long as it fails on either of them, a success on the other causes no `recovery`
    notification."""
    add(book)
    book.put()
    run(book, 1, 0, 1)
    run(book, 2, 1, 0)
    assert notifications(book) == [("failure", "agent2"), ("failure", "agent1")]
    assert [one.count for one in waiting(book)["ops", ""]] == [1, 2]
    run(book, 3, 0, 0)
    assert notifications(book)[2:] == [("recovery", "agent2")]


def test_a_run_that_succeeds_on_one_machine_and_fails_on_another_is_not_a_recovery(book: Book) -> None:
    """A failing job runs again on two machines, and both results arrive in one log entry. The success is listed first,
    but must not cause a `recovery` notification."""
    add(book)
    book.put()
    run(book, 1, 1)
    opened = book.launch(2, targets=(1, 2)).opened
    items = [
        ResultItem(execution_id=opened[0].id, kind="ended", success=True),
        ResultItem(execution_id=opened[1].id, kind="failed", reason="no such user"),
    ]
    book.apply(entries.Results(second(3), tuple(items)))
    assert notifications(book) == [("failure", "agent1"), ("failure", "agent2")]


@pytest.mark.parametrize(
    "reason",
    [
        "agent down",
        NO_MATCH,
        NO_MEMBER,
        "missed: nobody could run it in time",
        "lock nightly-db was held by backup on db1",
        "it waited for lock nightly-db until it was too late to start",
    ],
)
def test_unintentionally_skipped_ticks_are_notified_as_missed(reason: str) -> None:
    """Several missed ticks in a row are merged into one notice. Only one a day counts if no machine matches."""
    assert reason_of(reason) in UNINTENDED
    book = Book()
    book.apply(entries.Noop(second(3), second(3), 0))
    count = 1 if reason in (NO_MATCH, NO_MEMBER) else 3
    add(book)
    book.put()
    for tick in (1, 2, 3):
        book.launch(tick, targets=(), reason=reason)
    assert [(one.event, one.count, one.at_wall_us) for one in waiting(book)["ops", ""]] == [
        ("missed", count, second(count)),
    ]


def test_a_run_for_an_offline_machine_is_reported_as_missed_only_after_its_deadline(book: Book) -> None:
    add(book)
    book.put()
    for tick in (1, 2):
        book.apply(book.intents(replace(book.intent(tick, targets=()), down=(1,))))
    assert waiting(book) == {}
    (catch_up,) = book.waiting
    book.launch_pending(catch_up.key, targets=(), reason="agent down for longer than start_deadline (1h)")
    assert notifications(book) == [("missed", "agent1")]


def test_a_run_that_can_still_be_caught_up_causes_no_missed_run_notification(book: Book) -> None:
    """A machine was offline when a run was due, and reports that it skipped the run. The run now waits to be caught up,
    so no notification is sent yet."""
    add(book)
    book.put()
    (execution,) = book.launch(1).opened
    book.apply(entries.Results(second(5), (ResultItem(execution_id=execution.id, kind="skipped", reason=AWAY),)))
    assert [row.kind for row in book.waiting] == ["away"]
    assert waiting(book) == {}


@pytest.mark.parametrize("reason", ["paused", "overlap: the last run is still open", "holidays", "stopped"])
def test_an_intentionally_skipped_tick_is_not_notified(book: Book, reason: str) -> None:
    """A tick that is skipped by a pause, a calendar, a stop or the overlap policy is not a missed run."""
    add(book)
    book.put()
    book.launch(1, targets=(), reason=reason)
    assert waiting(book) == {}


def test_a_killed_run_is_not_notified_as_a_failure(book: Book) -> None:
    add(book)
    book.put()
    book.end(book.launch(1).opened[0], "killed")
    assert waiting(book) == {}


def test_a_late_success_of_a_lost_run_is_notified_as_a_recovery(book: Book) -> None:
    """The agent was unreachable for a long time, and returns with the result."""
    add(book)
    book.put()
    (execution,) = book.launch(1).opened
    book.end(execution, "lost")
    book.end(execution)
    assert notifications(book) == [("failure", "agent1"), ("recovery", "agent1")]


def test_a_retry_that_cannot_start_is_notified_as_a_failure(book: Book) -> None:
    """The first attempt has failed, and no agent matches the tags for the last attempt."""
    add(book)
    book.put(retries=1)
    run(book, 1, 1)
    assert waiting(book) == {}
    (pending,) = book.waiting
    book.launch_pending(pending.key, targets=(), reason=NO_MATCH)
    assert notifications(book) == [("failure", "agent1")]


def test_a_receiver_gets_one_notice_for_a_run_that_matches_several_of_its_events(book: Book) -> None:
    """A run fails and prints output. A receiver that subscribes to both `failure` and `output` gets only `failure`. One
    that does not subscribe to `failure` gets `output`."""
    add(book, on=("failure", "output"))
    add(book, "log", on=("output", "success"))
    book.put()
    run(book, 1, 1)
    run(book, 2, 0)
    assert notifications(book) == [("failure", "agent1"), ("output", "agent1")]
    assert notifications(book, "log") == [("output", "agent1"), ("output", "agent1")]


def test_a_mail_receiver_without_an_address_sends_to_the_owner_of_the_job(book: Book) -> None:
    """The mail goes to the job's `owner_email`. If that is empty, this receiver sends nothing."""
    add(book, "owner", kind="mail", to="")
    add(book, "ops", kind="mail", to="ops@example.org")
    book.put(owner_email="ann@example.org")
    run(book, 1, 1)
    assert list(waiting(book)) == [("ops", ""), ("owner", "ann@example.org")]
    book.put(cursor=1, owner_email="")
    run(book, 2, 1)
    assert [len(some) for some in waiting(book).values()] == [1, 1]


def test_an_empty_list_of_receivers_or_events_disables_notifications(book: Book) -> None:
    add(book)
    book.put(notify=NotifyRule(to=()))
    run(book, 1, 1)
    book.put(cursor=1, notify=NotifyRule(on=()))
    run(book, 2, 1)
    assert waiting(book) == {}


def test_an_ad_hoc_command_sends_no_notification(book: Book) -> None:
    """The user who ran the command sees its result directly."""
    add(book)
    book.put(listed=False)
    run(book, 1, 1)
    assert waiting(book) == {}


def test_a_job_that_deletes_itself_on_success_still_sends_its_success_notification(book: Book) -> None:
    """An ephemeral job is deleted when it first succeeds. The notification of that success must outlive the job."""
    add(book, on=("success", "long"))
    book.put(ephemeral=True)
    run(book, 1, 0)
    assert book.state.jobs == {}
    assert book.state.tracks == {}
    assert notifications(book) == [("success", "agent1")]


def test_disabling_the_daily_summary_drops_its_collected_data(book: Book) -> None:
    """A summary that is enabled again later must not begin with old results."""
    add(book, digest="07:00")
    book.apply(entries.SummaryDue("ops", second(1), second(1)))
    book.put()
    run(book, 1, 1)
    assert (len(book.state.summaries.heads), len(book.state.summaries.jobs)) == (1, 1)
    add(book)
    assert (book.state.summaries.heads, book.state.summaries.jobs) == ({}, {})


def test_a_receiver_with_an_invalid_definition_gets_no_notifications(book: Book) -> None:
    """Every agent ignores a receiver that cannot be decoded, so their states stay identical."""
    book.apply(entries.ResourcePut(Resource("receiver", "ops", '{"kind": "pigeon"}')))
    book.put()
    run(book, 1, 1)
    assert waiting(book) == {}
