"""The entries of an old protocol, and with them unencrypted credentials, are erased after the migration."""

from __future__ import annotations

import msgspec
import pytest

from meshcron.domain.commands import DeleteResource, PutResource
from meshcron.domain.model import Resource
from meshcron.domain.notices import Receiver, masked
from meshcron.errors import PreconditionFailed
from meshcron.formats import entries
from meshcron.formats.protocol import OLDEST
from meshcron.formats.rows import LogRow, MetaRow
from tests.unit.core.lab import Lab

TOKEN = "hunter2"
PLAIN = Receiver(kind="webhook", to=f"https://a.lan/{TOKEN}", password=TOKEN, template=f'"{TOKEN}"')
ENCRYPTED = msgspec.structs.replace(masked(PLAIN), sealed="c2VhbGVk", data_key=".key-1")


def resource(receiver: Receiver, name: str = "ops") -> Resource:
    return Resource("receiver", name, msgspec.json.encode(receiver).decode())


def is_on_disk(lab: Lab) -> bool:
    return TOKEN in repr(lab.disk.load())


def upgrade_from(lab: Lab, protocol: int) -> Lab:
    """Restart an agent as if that protocol had written its disk."""
    lab.disk.write((MetaRow("protocol", str(protocol)),))
    return lab.crash()


@pytest.fixture
def lab() -> Lab:
    """An agent that has started on data of protocol 3. It has two unencrypted receivers and a cached response."""
    lab = Lab().start()
    for name in ("ops", "second"):
        lab.ask(PutResource(resource(PLAIN, name)), name)
    answer = msgspec.json.encode(resource(PLAIN)).decode()
    lab.disk.write((msgspec.structs.replace(lab.agent.state.calls["ops"], answer=answer),))
    return upgrade_from(lab, 3)


def test_the_log_of_a_new_cluster_is_kept() -> None:
    lab = Lab().start()
    lab.put("job", "@daily")
    assert min(lab.crash().disk.log) == 1


def test_an_old_log_is_cut_at_the_entry_that_raises_its_protocol() -> None:
    lab = Lab().start()
    lab.put("job", "@daily")
    last_old = max(lab.disk.log)
    upgrade_from(lab, OLDEST - 1).put("later", "@daily")
    assert min(lab.disk.log) == last_old + 3  # after the leader's first entry and the raise
    assert min(lab.crash().disk.log) == last_old + 3


def test_a_log_whose_protocol_the_last_release_has_raised_is_cut_at_the_start() -> None:
    lab = Lab().start()
    lab.put("job", "@daily")
    raised = max(lab.disk.log)
    lab.put("later", "@daily")
    for index, entry in {2: entries.ProtocolVersion(OLDEST - 1), raised: entries.ProtocolVersion(OLDEST)}.items():
        row = lab.disk.log[index]
        lab.disk.log[index] = LogRow(index, row.term, row.crc, entries.encode(entry))
    assert min(lab.crash().disk.log) == raised + 1


@pytest.mark.parametrize("restarts", [False, True])
def test_encrypting_the_last_receiver_erases_plaintext_credentials_from_the_disk(lab: Lab, restarts: bool) -> None:
    lab.ask(PutResource(resource(ENCRYPTED)))
    if restarts:
        lab.crash()
    assert (min(lab.disk.log), is_on_disk(lab)) == (1, True)
    lab.ask(PutResource(resource(ENCRYPTED, "second")))
    assert not is_on_disk(lab)
    assert lab.agent.state.applied.index in lab.disk.log  # later entries are kept for slow followers
    assert lab.crash().agent.state.receivers == {"ops": ENCRYPTED, "second": ENCRYPTED}


def test_the_credentials_of_a_deleted_receiver_are_erased(lab: Lab) -> None:
    lab.ask(PutResource(resource(ENCRYPTED, "second")))
    lab.ask(DeleteResource("receiver", "ops"), "rm")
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
