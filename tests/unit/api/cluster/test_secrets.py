"""Secrets over HTTP: values come in, and never go out."""

from __future__ import annotations

import base64
from typing import Any
from urllib.parse import quote

import msgspec
import pytest

from meshcron.domain.model import StoredSecret
from meshcron.vault import DATA_KEY, Vault
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster
from tests.unit.api.conftest import SETTINGS

KEY = SETTINGS.secrets_key
VALUE = "hunter2 and more"


def opened(cluster: FakeCluster, name: str, key: bytes = KEY) -> str:
    """The value of a stored secret."""
    stored = msgspec.json.decode(cluster.resources["secret", name].body, type=StoredSecret)
    return Vault(key).open(name, stored.sealed, stored.data_key, cluster.resources["secret", stored.data_key].body)


def test_a_secret_comes_and_goes(admin: Client, cluster: FakeCluster) -> None:
    """Every answer tells of it, none tells its value, and what is stored is sealed."""
    cluster.add_job("a", secrets={"PASSWORD": "variable"})
    answers = [admin("PUT", "/v1/secrets/PASSWORD", {"value": VALUE}) for _ in range(2)]
    answers += [admin("GET", "/v1/secrets"), admin("GET", "/v1/jobs/a"), admin("DELETE", "/v1/secrets/PASSWORD")]
    assert [each.status for each in answers] == [201, 201, 200, 200, 200]
    (listed,) = answers[2].json
    assert (listed["name"], listed["jobs"], listed["changed_at"]) == ("PASSWORD", ["a"], "2030-01-01T00:00:00Z")
    assert answers[3].json["secrets"] == {"PASSWORD": "variable"}
    assert not any(VALUE.encode() in each.body for each in answers)
    assert VALUE not in repr(cluster.commands)
    assert admin("GET", "/v1/secrets").json == []


def test_the_value_can_be_opened_with_the_cluster_key(admin: Client, cluster: FakeCluster) -> None:
    """All secrets share one data key."""
    for name in ("A", "B"):
        admin("PUT", f"/v1/secrets/{name}", {"value": f"{VALUE} of {name}\n"})
    assert [opened(cluster, name) for name in ("A", "B")] == [f"{VALUE} of A\n", f"{VALUE} of B\n"]
    assert sum(name.startswith(DATA_KEY) for _, name in cluster.resources) == 1


@pytest.mark.parametrize(
    ("name", "value", "status", "field"),
    [
        ("PASSWORD", "abc", 400, "value"),
        ("PASSWORD", " a \n", 400, "value"),
        ("PASSWORD", None, 400, "value"),
        ("PASSWORD", 12345, 400, "value"),
        ("PASSWORD", "x" * 20_000, 413, "value"),
        ("PASS-WORD", VALUE, 400, "name"),
        (".key-1", VALUE, 400, "name"),
        ("MESHCRON_JOB", VALUE, 400, "name"),
    ],
)
def test_what_is_refused(admin: Client, cluster: FakeCluster, name: str, value: Any, status: int, field: str) -> None:
    """The error says why, and does not repeat the value."""
    answer = admin("PUT", f"/v1/secrets/{name}", {"value": value})
    assert (answer.status, answer.error["field"]) == (status, field)
    assert not cluster.resources
    assert str(value).encode() not in answer.body


def test_the_cluster_key_changes(admin: Client, cluster: FakeCluster) -> None:
    """The new key opens what is stored. What a third key protects stays, and is counted."""
    admin("PUT", "/v1/secrets/PASSWORD", {"value": VALUE})
    new = b"n" * 32
    name, body = Vault(b"3" * 32).new_data_key()
    cluster.resources["secret", name] = msgspec.structs.replace(
        cluster.resources["secret", "PASSWORD"], name=name, body=body
    )
    assert admin("POST", "/v1/secrets-key", {"key": base64.b64encode(new).decode()}).json == {"keys": 2, "others": 1}
    assert opened(cluster, "PASSWORD") == opened(cluster, "PASSWORD", new) == VALUE
    assert admin("POST", "/v1/secrets-key", {"key": "c2hvcnQ="}).status == 400


def test_a_job_names_its_secrets(admin: Client, cluster: FakeCluster) -> None:
    """As an object or as a list. A variable of the same name is refused: one of the two would be lost."""
    job = {"name": "a", "schedule": "@daily", "command": "x"}
    assert admin("POST", "/v1/jobs", job | {"secrets": ["A", "B"]}).json["secrets"] == {
        "A": "variable",
        "B": "variable",
    }
    changed = admin("PATCH", "/v1/jobs/a", {"secrets": {"A": None, "B": "file"}})
    assert changed.json["secrets"] == {"B": "file"}
    for secrets in ({"A": "shown"}, {"A B": "file"}, "A", [{}], {f"A{number}": "file" for number in range(17)}):
        assert admin("POST", "/v1/jobs", job | {"secrets": secrets}).status == 400
    refused = admin("POST", "/v1/jobs", job | {"secrets": ["A"], "env": {"A": "1"}})
    assert (refused.status, refused.error["field"]) == (400, "env.A")
    assert cluster.views["a"].job.secrets == {"B": "file"}


def test_a_key_with_a_letter_outside_ascii(admin: Client) -> None:
    """The decoder of base64 raises another error for it than for other wrong letters."""
    answer = admin("POST", "/v1/secrets-key", {"key": "ä"})
    assert (answer.status, answer.error["field"]) == (400, "key")


def test_a_data_key_is_out_of_reach(admin: Client, cluster: FakeCluster) -> None:
    """It is stored as a secret, but no request can list, replace or delete it."""
    assert admin("PUT", "/v1/secrets/A", {"value": "abcd"}).status == 201
    before = dict(cluster.resources)
    [name] = [name for _, name in before if name.startswith(DATA_KEY)]
    path = f"/v1/secrets/{quote(name, safe='')}"
    assert [admin("PUT", path, {"value": "abcd"}).status, admin("DELETE", path).status] == [400, 400]
    assert [one["name"] for one in admin("GET", "/v1/secrets").json] == ["A"]
    assert cluster.resources == before
