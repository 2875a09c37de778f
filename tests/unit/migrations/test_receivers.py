"""The leader encrypts the receivers that old versions have stored in plain text."""

from __future__ import annotations

import asyncio

from meshcron.domain.model import Resource
from meshcron.domain.notices import Receiver
from meshcron.migrations.receivers import encrypt_receivers
from meshcron.service.keyring import Keyring
from meshcron.vault import Vault
from tests.unit.api.api_fake import FakeCluster

HOOK = Resource("receiver", "hook", '{"kind":"webhook","to":"https://hook.example.org/hunter2","password":"hunter2"}')
MAIL = Resource("receiver", "mail", '{"kind":"mail","to":"ops@example.org"}')


def test_credentials_are_encrypted_once_and_can_be_decrypted():
    """The write names the receiver that it has read, so the leader refuses it after a user's edit."""
    cluster = FakeCluster()
    cluster.resources = {("receiver", one.name): one for one in (HOOK, MAIL)}
    service = cluster.service()
    keyring = Keyring(service, Vault(b"k" * 32))
    for _ in range(2):
        asyncio.run(encrypt_receivers(service, keyring))
    written = [(command.resource.kind, command.replaces) for command, _ in cluster.commands]
    assert written == [("secret", None), ("receiver", HOOK)]
    assert ("hunter2" in repr(cluster.resources), cluster.resources["receiver", "mail"]) == (False, MAIL)
    expected = Receiver(kind="webhook", to="https://hook.example.org/hunter2", password="hunter2")
    assert keyring.decrypted("hook", service.receivers()["hook"]) == expected
