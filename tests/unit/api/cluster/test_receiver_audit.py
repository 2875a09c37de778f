"""What the audit log records about the change of a receiver."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.state.audit_log import note_of
from meshcron.formats import entries
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, SECRETS
from tests.unit.core.book import Book

HOOK = {"to": "https://hooks.example.org/first", "password": "sesame", "headers": {"X-Key": "one"}}


@pytest.mark.parametrize(
    ("change", "detail"),
    [
        ({}, ""),
        ({"to": "https://hooks.example.org/second"}, "to"),
        ({"password": "simsim", "every_job": False}, "every_job, password"),
        ({"headers": {"X-Key": "two"}, "on": ["success"]}, "on, headers"),
    ],
)
def test_the_change_of_a_receiver_names_its_fields_without_their_values(port, cluster, change, detail):
    client, book, notes = Client(port, SECRETS["admin"]), Book(), []
    for body in (HOOK, HOOK | change):
        assert client("PUT", "/v1/notify/ops", body).status in {200, 201}
        command, _ = cluster.commands[-1]
        notes.append(note_of(command, book.state, NOW_US, "agent1"))
        book.apply(entries.ResourcePut(command.resource))
    assert [(note.action, note.detail) for note in notes] == [("receiver.create", ""), ("receiver.change", detail)]
