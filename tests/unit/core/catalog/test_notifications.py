"""Who is told of what: the entry that ends a run also stores the notices about it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core.leader.placement.intents import NO_MATCH, NO_MEMBER
from meshcron.domain.model import Resource
from meshcron.domain.notices import NotifyRule
from meshcron.domain.reasons import reason_of
from meshcron.domain.results import UNINTENDED
from meshcron.formats import entries
from meshcron.formats.messages import AGENT_WAS_AWAY as AWAY
from meshcron.formats.messages import ResultItem
from tests.unit.core.book import Book
from tests.unit.core.catalog.notifying import add, run, waiting
from tests.unit.core.disk import second


@pytest.fixture
def book() -> Book:
    """A cluster of two that speaks protocol 3."""
    book = Book(members=2)
    book.apply(entries.ProtocolVersion(3))
    return book


def told(book: Book, name: str = "ops", to: str = "") -> list[tuple[str, str]]:
    """What a receiver is told: (event, agent)."""
    return [(one.event, one.agent) for one in waiting(book).get((name, to), [])]


def test_nothing_is_stored_below_protocol_3() -> None:
    """An older agent that applies the same entries writes the same rows."""
    book = Book()
    add(book, digest="07:00")
    book.put()
    before = set(book.disk.tables["meta"])
    run(book, 1, 1)
    assert set(book.disk.tables["meta"]) - before <= {"clock"}
    assert waiting(book) == {}


def test_a_run_has_recovered_only_if_it_went_well_everywhere(book: Book) -> None:
    """One of two agents keeps failing: its partner's success is no recovery, in whatever order they end."""
    add(book)
    book.put()
    run(book, 1, 0, 1)
    run(book, 2, 1, 0)
    assert told(book) == [("failure", "agent2"), ("failure", "agent1")]
    assert [one.count for one in waiting(book)["ops", ""]] == [1, 2]
    run(book, 3, 0, 0)
    assert told(book)[2:] == [("recovery", "agent2")]


def test_an_entry_with_a_success_and_a_failure_of_a_run_tells_no_recovery(book: Book) -> None:
    """Whichever of the two stands first."""
    add(book)
    book.put()
    run(book, 1, 1)
    opened = book.launch(2, targets=(1, 2)).opened
    items = [
        ResultItem(execution_id=opened[0].id, kind="ended", success=True),
        ResultItem(execution_id=opened[1].id, kind="failed", reason="no such user"),
    ]
    book.apply(entries.Results(second(3), tuple(items)))
    assert told(book) == [("failure", "agent1"), ("failure", "agent2")]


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
def test_a_tick_that_did_not_start_is_missed(book: Book, reason: str) -> None:
    """Nobody wanted that. Several in a row are one notice."""
    assert reason_of(reason) in UNINTENDED
    add(book)
    book.put()
    for tick in (1, 2, 3):
        book.launch(tick, targets=(), reason=reason)
    assert [(one.event, one.count, one.at_wall_us) for one in waiting(book)["ops", ""]] == [
        ("missed", 3, second(3)),
    ]


def test_a_machine_that_makes_up_for_its_runs_has_missed_none(book: Book) -> None:
    """A run that waits for its machine is told once it is given up."""
    add(book)
    book.put()
    for tick in (1, 2):
        book.apply(book.intents(replace(book.intent(tick, targets=()), down=(1,))))
    assert waiting(book) == {}
    (away,) = book.waiting
    book.launch_pending(away.key, targets=(), reason="agent down for longer than start_deadline (1h)")
    assert told(book) == [("missed", "agent1")]


def test_an_order_that_came_to_a_machine_too_late_is_made_up_for(book: Book) -> None:
    """The machine was away when the run was due. So far nothing is missed."""
    add(book)
    book.put()
    (execution,) = book.launch(1).opened
    book.apply(entries.Results(second(5), (ResultItem(execution_id=execution.id, kind="skipped", reason=AWAY),)))
    assert [row.kind for row in book.waiting] == ["away"]
    assert waiting(book) == {}


@pytest.mark.parametrize("reason", ["paused", "overlap: the last run is still open", "holidays", "stopped"])
def test_a_tick_that_somebody_did_not_want_is_not_told(book: Book, reason: str) -> None:
    """A pause, a calendar, a stop, or the job's own rule."""
    add(book)
    book.put()
    book.launch(1, targets=(), reason=reason)
    assert waiting(book) == {}


def test_a_kill_is_no_failure(book: Book) -> None:
    """Somebody asked for it."""
    add(book)
    book.put()
    book.end(book.launch(1).opened[0], "killed")
    assert waiting(book) == {}


def test_a_lost_run_that_went_well_after_all_is_a_recovery(book: Book) -> None:
    """Its agent was silent for long, and comes back with the result."""
    add(book)
    book.put()
    (execution,) = book.launch(1).opened
    book.end(execution, "lost")
    book.end(execution)
    assert told(book) == [("failure", "agent1"), ("recovery", "agent1")]


def test_a_retry_that_cannot_start_is_a_failure(book: Book) -> None:
    """The run had failed before, and its last attempt does not come."""
    add(book)
    book.put(retries=1)
    run(book, 1, 1)
    assert waiting(book) == {}
    (pending,) = book.waiting
    book.launch_pending(pending.key, targets=(), reason=NO_MATCH)
    assert told(book) == [("failure", "agent1")]


def test_each_receiver_is_told_the_first_thing_that_it_wants(book: Book) -> None:
    """A failure with output is one notice, and whoever wants only output gets that."""
    add(book, on=("failure", "output"))
    add(book, "log", on=("output", "success"))
    book.put()
    run(book, 1, 1)
    run(book, 2, 0)
    assert told(book) == [("failure", "agent1"), ("output", "agent1")]
    assert told(book, "log") == [("output", "agent1"), ("output", "agent1")]


def test_mail_without_an_address_goes_to_the_owner(book: Book) -> None:
    """A job without an owner's address tells nobody there."""
    add(book, "owner", kind="mail", to="")
    add(book, "ops", kind="mail", to="ops@example.org")
    book.put(owner_email="ann@example.org")
    run(book, 1, 1)
    assert list(waiting(book)) == [("ops", ""), ("owner", "ann@example.org")]
    book.put(cursor=1, owner_email="")
    run(book, 2, 1)
    assert [len(some) for some in waiting(book).values()] == [1, 1]


def test_a_job_names_nobody(book: Book) -> None:
    """An empty list is a wish, too."""
    add(book)
    book.put(notify=NotifyRule(to=()))
    run(book, 1, 1)
    book.put(cursor=1, notify=NotifyRule(on=()))
    run(book, 2, 1)
    assert waiting(book) == {}


def test_a_command_run_by_hand_tells_nobody(book: Book) -> None:
    """Who has typed it looks at it himself."""
    add(book)
    book.put(listed=False)
    run(book, 1, 1)
    assert waiting(book) == {}


def test_an_ephemeral_job_is_told_before_it_is_forgotten(book: Book) -> None:
    """Its first success deletes it, and leaves nothing behind but the notice."""
    add(book, on=("success", "long"))
    book.put(ephemeral=True)
    run(book, 1, 0)
    assert book.state.jobs == {}
    assert book.state.tracks == {}
    assert told(book) == [("success", "agent1")]


def test_a_receiver_that_wants_no_summary_any_more_has_none(book: Book) -> None:
    """If it wants one again later, that does not begin with what was long ago."""
    add(book, digest="07:00")
    book.apply(entries.SummaryDue("ops", second(1), second(1)))
    book.put()
    run(book, 1, 1)
    assert (len(book.state.summaries.heads), len(book.state.summaries.jobs)) == (1, 1)
    add(book)
    assert (book.state.summaries.heads, book.state.summaries.jobs) == ({}, {})


def test_a_receiver_that_cannot_be_read_is_told_nothing(book: Book) -> None:
    """Every agent treats it alike."""
    book.apply(entries.ResourcePut(Resource("receiver", "ops", '{"kind": "pigeon"}')))
    book.put()
    run(book, 1, 1)
    assert waiting(book) == {}
