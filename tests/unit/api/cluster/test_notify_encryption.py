"""The API stores the credentials of receivers encrypted, with the data keys of the secrets."""

from __future__ import annotations

import base64
from typing import Any

import pytest
from msgspec.structs import replace

from meshcron.domain.model import Resource
from meshcron.domain.notices import Receiver
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster
from tests.unit.api.conftest import SETTINGS, Serve

TOKEN = "hunter2"
NEW_KEY = b"n" * 32
HOOK = {"to": f"https://hooks.example.org/{TOKEN}"}
BODIES = [
    HOOK,
    {"to": f"https://me:{TOKEN}@hooks.example.org"},
    {"to": f"https://hooks.example.org?key={TOKEN}"},
    {"to": f"https://hooks.example.org/#{TOKEN}"},
    {"to": f"https://hc.example.org/{TOKEN}", "kind": "ping", "every_job": False},
    {"to": f"tgram://{TOKEN}/chat"},
    {"to": "ops@example.org", "server": "smtp://ops@mail.lan", "password": f"pä{TOKEN}"},
    {"to": "", "kind": "mail", "server": "smtp://ops@mail.lan", "password": TOKEN},
    {"to": "https://a.lan/", "template": f'{{"token": "{TOKEN}"}}', "password": TOKEN},
    {"to": "https://a.lan/", "headers": {"Authorization": f"Bearer {TOKEN}"}},
]


def used(client: Client, cluster: FakeCluster) -> Receiver:
    """Send a test message, and return the decrypted receiver that the sender got."""
    assert client("POST", "/v1/notify/ops/test", {"to": "me@example.org"}).status == 200
    return cluster.tried[-1][1]


def store_unencrypted(cluster: FakeCluster) -> None:
    """Store a receiver as version 0.1.0 did."""
    cluster.resources["receiver", "ops"] = Resource("receiver", "ops", f'{{"kind":"webhook","to":"{HOOK["to"]}"}}')


def with_new_key(start: Serve) -> Client:
    return Client(start(replace(SETTINGS, secrets_key=NEW_KEY)), SECRETS["admin"])


@pytest.mark.parametrize("body", BODIES)
def test_proposed_commands_contain_no_plaintext_receiver_credentials(
    admin: Client, cluster: FakeCluster, body: dict[str, Any]
) -> None:
    """A receiver's credentials are encrypted before they enter the log, and are decrypted for sending a notification.
    The key that encrypts them does not appear in the list of secrets."""
    assert admin("PUT", "/v1/notify/ops", body).status == 201
    assert TOKEN not in repr(cluster.commands)
    receiver = used(admin, cluster)
    found = {"to": receiver.to, "password": receiver.password, "template": receiver.template}
    assert found == {key: body.get(key, "") for key in found}
    assert dict(receiver.headers) == body.get("headers", {})
    assert admin("GET", "/v1/secrets").json == []


def test_a_mail_receiver_without_a_password_is_stored_without_encryption(admin: Client, cluster: FakeCluster) -> None:
    assert "warnings" not in admin("PUT", "/v1/notify/ops", {"to": "ops@example.org"}).json
    assert [one.body for one in cluster.resources.values()] == ['{"kind":"mail","to":"ops@example.org"}']


def test_a_receiver_that_is_still_stored_unencrypted_has_a_warning(admin: Client, cluster: FakeCluster) -> None:
    store_unencrypted(cluster)
    [warning] = admin("GET", "/v1/notify/ops").json["warnings"]
    assert "still stored unencrypted" in warning


def test_receivers_survive_a_key_rotation(admin: Client, cluster: FakeCluster, start: Serve) -> None:
    admin("PUT", "/v1/notify/ops", HOOK)
    assert admin("POST", "/v1/secrets-key", {"key": base64.b64encode(NEW_KEY).decode()}).json["keys"] == 1
    assert used(with_new_key(start), cluster).to == HOOK["to"]


def test_a_receiver_encrypted_during_a_key_rotation_can_be_decrypted_with_the_new_key(
    admin: Client, cluster: FakeCluster, start: Serve
) -> None:
    """A user runs `key rotate`, but the agents still use the old cluster key until they restart. In between, a receiver
    is encrypted for the first time. After the restart, the agents can still decrypt it."""
    store_unencrypted(cluster)
    admin("POST", "/v1/secrets-key", {"key": base64.b64encode(NEW_KEY).decode()})
    assert TOKEN in repr(cluster.resources)
    admin("PUT", "/v1/notify/ops", HOOK)
    assert TOKEN not in repr(cluster.resources)
    assert used(with_new_key(start), cluster).to == HOOK["to"]


def test_a_receiver_cannot_be_decrypted_after_the_cluster_key_is_replaced_by_hand(
    admin: Client, cluster: FakeCluster, start: Serve
) -> None:
    """The cluster key is changed without `meshcron key rotate`, so a receiver's stored URL cannot be decrypted. The API
    lists the receiver with a warning. Saving the receiver with its real URL repairs it."""
    admin("PUT", "/v1/notify/ops", HOOK)
    client = with_new_key(start)
    [shown] = client("GET", "/v1/notify").json
    assert "".join(shown["warnings"]) == (
        "cannot decrypt the receiver 'ops': it was stored with another cluster key. "
        "Try: meshcron notify add ops ADDRESS --replace, with its password and other options"
    )
    assert client("POST", "/v1/notify/ops/test").status == 409
    # The masked URL from the listing is refused.
    assert client("PUT", "/v1/notify/ops", shown).status == 409
    assert client("PUT", "/v1/notify/ops", {"to": f" {shown['to']} "}).status == 409
    assert "warnings" not in client("PUT", "/v1/notify/ops", HOOK).json
    assert used(client, cluster).to == HOOK["to"]


def test_encrypted_credentials_copied_to_another_receiver_cannot_be_decrypted(
    admin: Client, cluster: FakeCluster
) -> None:
    admin("PUT", "/v1/notify/ops", HOOK)
    cluster.resources["receiver", "other"] = replace(cluster.resources["receiver", "ops"], name="other")
    assert "is damaged" in admin("POST", "/v1/notify/other/test").error["message"]
