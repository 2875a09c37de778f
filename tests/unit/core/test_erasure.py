"""Unencrypted credentials are erased from the log and from cached responses once the cluster is on protocol 4."""

from __future__ import annotations

import msgspec
import pytest

from meshcron.domain.commands import DeleteResource, PutResource
from meshcron.domain.model import Resource
from meshcron.domain.notices import Receiver, masked
from meshcron.errors import PreconditionFailed
from tests.unit.core.lab import Lab

TOKEN = "hunter2"
PLAIN = Receiver(kind="webhook", to=f"https://a.lan/{TOKEN}", password=TOKEN, template=f'"{TOKEN}"')
ENCRYPTED = msgspec.structs.replace(masked(PLAIN), sealed="c2VhbGVk", data_key=".key-1")


def resource(receiver: Receiver, name: str = "ops") -> Resource:
    return Resource("receiver", name, msgspec.json.encode(receiver).decode())


def is_on_disk(lab: Lab) -> bool:
    return TOKEN in repr(lab.disk.load())


@pytest.fixture
def lab() -> Lab:
    """An agent that is on protocol 3, and has stored a receiver and the response to that request.

    Only an entry that needs protocol 4 raises the protocol.
    """
    lab = Lab(unasked=3).start()
    lab.ask(PutResource(resource(PLAIN)), "first")
    assert (lab.agent.protocol, is_on_disk(lab)) == (3, True)
    return lab


@pytest.mark.parametrize("restarts", [False, True])
def test_encrypting_the_last_receiver_erases_plaintext_credentials_from_the_log(lab: Lab, restarts: bool) -> None:
    """Old log entries contain the credentials of two receivers in plaintext. Once both receivers are encrypted, those
    entries are deleted."""
    lab.ask(PutResource(resource(PLAIN, "second")))
    last_plain = lab.agent.state.applied.index
    lab.ask(PutResource(resource(ENCRYPTED)))
    if restarts:
        lab.crash()
    assert min(lab.disk.log) == 1
    lab.ask(PutResource(resource(ENCRYPTED, "second")))
    # Later entries are kept for slow followers.
    assert (min(lab.disk.log), is_on_disk(lab)) == (last_plain + 1, False)
    assert lab.crash().agent.state.receivers == {"ops": ENCRYPTED, "second": ENCRYPTED}


@pytest.mark.parametrize("is_deleted_first", [False, True])
def test_the_credentials_of_a_deleted_receiver_are_erased(lab: Lab, is_deleted_first: bool) -> None:
    """A receiver's credentials are stored in plaintext. After the receiver is deleted and the cluster has begun to
    encrypt credentials, they are gone from the disk."""
    calls = [(PutResource(resource(ENCRYPTED, "new")), ""), (DeleteResource("receiver", "ops"), "rm")]
    for command, key in reversed(calls) if is_deleted_first else calls:
        assert min(lab.disk.log) == 1
        lab.ask(command, key)
    assert not is_on_disk(lab)
    # Repeating the delete request returns the same response, with the credentials masked.
    body = '{"kind":"webhook","to":"https://a.lan/...","password":"...","template":"..."}'
    assert lab.ask(DeleteResource("receiver", "ops"), "rm") == Resource("receiver", "ops", body)


@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize("change", [DeleteResource("receiver", "ops"), PutResource(resource(masked(PLAIN)))])
def test_encrypting_the_credentials_of_a_receiver_does_not_undo_a_concurrent_edit(
    lab: Lab, change: PutResource | DeleteResource, is_committed: bool
) -> None:
    """The leader reads a receiver in order to encrypt its credentials. An admin changes the receiver meanwhile. The
    leader's write is then outdated, and is rejected."""
    lab.disk_answers = is_committed
    lab.ask(change)
    lab.ask(PutResource(resource(ENCRYPTED), replaces=resource(PLAIN)))
    lab.sync()
    assert isinstance(lab.answers[lab.last_call], PreconditionFailed)
    assert lab.agent.state.receivers.get("ops") != ENCRYPTED
