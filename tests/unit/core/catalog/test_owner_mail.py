"""The mail to a job's `owner_email`."""

from __future__ import annotations

import pytest

from meshcron.domain.notices import NotifyRule
from meshcron.formats import entries
from meshcron.formats.protocol import OLDEST, PROTOCOL
from tests.unit.core.book import Book
from tests.unit.core.catalog.notifying import add, run, waiting
from tests.unit.core.disk import second

ANN, OPS = "ann@example.org", "ops@example.org"
MAILTO = {"env": {"MAILTO": ANN}}
RELAY = {"kind": "mail", "to": OPS, "server": "smtp://mail.example.org"}
ALERTS = ["failure", "recovery"]


def events(book):
    return {address: [notice.event for notice in notices] for address, notices in waiting(book).items()}


def after_three_runs(receivers, protocol=PROTOCOL, **fields):
    """The queued events after a failure and two successes, all with output."""
    book = Book(protocol=protocol)
    for name, receiver in receivers.items():
        add(book, name, **receiver)
    book.put(**{"owner_email": ANN} | fields)
    for tick, success in enumerate((False, True, True), 1):
        [execution] = book.launch(tick).opened
        book.end(execution, success=success, at=tick)
    return events(book)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, ALERTS),
        (MAILTO, [*ALERTS, "output"]),
        ({"env": {"MAILTO": ""}}, ALERTS),
        ({"env": {"MAILTO": "/dev/null"}}, ALERTS),
        (MAILTO | {"notify": NotifyRule(on=("failure", "recovery"))}, ALERTS),
    ],
)
def test_the_owner_is_mailed_through_the_first_mail_receiver(fields, expected):
    queued = after_three_runs({"chat": {}, "second": RELAY, "first": RELAY}, **fields)
    assert queued == {("chat", ""): ALERTS, ("first", ""): ALERTS, ("second", ""): ALERTS, ("first", ANN): expected}


@pytest.mark.parametrize("to", [ANN, f"{OPS}, {ANN}", '"Lee, Ann" <Ann@example.org>'])
def test_an_owner_who_is_also_a_recipient_gets_each_run_once(to):
    assert after_three_runs({"me": RELAY | {"to": to}}, **MAILTO) == {("me", ""): ALERTS, ("me", ANN): ["output"]}


def test_several_owners_share_a_mail_without_those_who_get_it_anyway():
    queued = after_three_runs({"me": RELAY}, owner_email=f"{ANN}, {OPS},ben@example.org,{ANN}")
    assert queued == {("me", ""): ALERTS, ("me", f"{ANN},ben@example.org"): ALERTS}


def test_a_local_user_is_mailed_only_through_the_local_mail_server():
    assert after_three_runs({"me": RELAY}, owner_email="ann@localhost") == {("me", ""): ALERTS}
    queued = after_three_runs({"me": RELAY, "root": {"kind": "mail", "to": "root"}}, owner_email="ann@localhost")
    assert queued == {("me", ""): ALERTS, ("root", ""): ALERTS, ("root", "ann@localhost"): ALERTS}


def test_a_receiver_without_an_address_also_gets_the_alerts():
    queued = after_three_runs({"me": RELAY, "owners": {"kind": "mail", "to": "", "on": ("output",)}})
    assert queued == {("me", ""): ALERTS, ("owners", ANN): [*ALERTS, "output"]}


def test_a_job_that_names_no_mail_receiver_sends_no_mail():
    assert after_three_runs({"chat": {}, "me": RELAY}, notify=NotifyRule(to=("chat",))) == {("chat", ""): ALERTS}


def test_the_owner_is_not_mailed_beside_agents_of_the_last_release():
    assert after_three_runs({"me": RELAY}, OLDEST) == {("me", ""): ALERTS}


def test_a_summary_counts_a_run_once_and_does_not_go_to_the_owner():
    book = Book()
    add(book, "me", **RELAY, on=(), digest="07:00")
    book.apply(entries.SummaryDue("me", second(0), second(0)))
    book.put(owner_email=ANN)
    run(book, 1, 1)
    book.apply(entries.SummaryDue("me", second(2), second(2)))
    assert (events(book), waiting(book)["me", ""][0].count) == ({("me", ANN): ["failure"], ("me", ""): ["digest"]}, 1)
