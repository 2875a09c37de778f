"""The API routes that create, list and revoke tokens."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.commands import PutToken
from meshcron.domain.constants import SECOND_US
from meshcron.service.admin.credentials import token_hash
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, FakeCluster


def test_a_new_api_token_works_until_it_is_revoked(admin: Client, cluster: FakeCluster) -> None:
    """A new token is accepted by the API, and gets 401 after it is deleted. Its secret appears only in the response
    that creates it."""
    made = admin("POST", "/v1/tokens", {"name": "ci", "role": "operator", "expires_in": "90d"})
    assert made.status == 201
    assert made.headers["Location"] == f"/v1/tokens/{made.json['id']}"
    assert (made.json["role"], made.json["expires_at"]) == ("operator", "2030-04-01T00:00:00Z")
    secret = made.json["token"]
    assert Client(admin.port, secret)("GET", "/v1/jobs").status == 200
    command, _ = cluster.commands[0]
    assert isinstance(command, PutToken)
    assert command.token.sha256 == token_hash(secret)
    assert secret not in repr(command)
    listed = admin("GET", "/v1/tokens")
    assert "ci" in {each["name"] for each in listed.json}
    assert secret.encode() not in listed.body
    assert command.token.sha256.encode() not in listed.body
    gone = admin("DELETE", f"/v1/tokens/{made.json['id']}")
    assert (gone.status, gone.json["name"]) == (200, "ci")
    assert Client(admin.port, secret)("GET", "/v1/jobs").status == 401


def test_token_expires_at_the_given_time_which_must_be_in_the_future(admin: Client, cluster: FakeCluster) -> None:
    body = {"name": "ci", "role": "viewer", "expires_at": "2030-01-01T01:00:00Z"}
    secret = admin("POST", "/v1/tokens", body).json["token"]
    assert Client(admin.port, secret)("GET", "/v1/jobs").status == 200
    cluster.wall_us = NOW_US + 3600 * SECOND_US
    assert Client(admin.port, secret)("GET", "/v1/jobs").status == 401
    response = admin("POST", "/v1/tokens", {**body, "name": "late"})
    assert (response.status, response.error["field"]) == (400, "expires_at")


@pytest.mark.parametrize("zero_duration", [0, "0s", "0d", "", "0"])
def test_token_with_zero_lifetime_is_rejected(admin: Client, cluster: FakeCluster, zero_duration: object) -> None:
    """Regression test: a lifetime of zero once created a token that never expired."""
    response = admin("POST", "/v1/tokens", {"name": "ci", "role": "viewer", "expires_in": zero_duration})
    assert (response.status, response.error["field"]) == (400, "expires_in")
    assert response.error["hint"] == "use a duration such as 90d, or leave it out for a token that never expires"
    assert not cluster.commands


def test_duplicate_token_name_gets_409(admin: Client) -> None:
    body = {"name": "ci", "role": "viewer"}
    assert admin("POST", "/v1/tokens", body).status == 201
    assert admin("POST", "/v1/tokens", body).status == 409


def test_revoking_an_unknown_token_returns_not_found(admin: Client) -> None:
    assert admin("DELETE", "/v1/tokens/none").error["code"] == "not_found"


def test_repeated_token_creation_returns_the_first_token_without_a_secret(admin: Client, cluster: FakeCluster) -> None:
    """A retry with the same Idempotency-Key gets the stored token. Only its hash is stored, so the secret cannot be
    shown again."""
    first = admin("POST", "/v1/tokens", {"name": "ci", "role": "viewer"}, {"Idempotency-Key": "k"})
    stored = cluster.token_rows[first.json["id"]]

    async def remembered(command: object, key: str) -> object:
        return stored

    cluster.propose = remembered  # type: ignore[method-assign]
    second = admin("POST", "/v1/tokens", {"name": "ci", "role": "viewer"}, {"Idempotency-Key": "k"})
    assert second.json["id"] == first.json["id"]
    assert "token" not in second.json


def test_token_list_supports_paging_and_sorting(admin: Client) -> None:
    """An invalid list parameter is named in the error."""
    whole = [each["id"] for each in admin("GET", "/v1/tokens").json]
    response = admin("GET", "/v1/tokens?_start=1&_end=3")
    assert ([each["id"] for each in response.json], response.headers["X-Total-Count"]) == (whole[1:3], str(len(whole)))
    descending = admin("GET", "/v1/tokens?_sort=created_at&_order=DESC")
    assert [each["id"] for each in descending.json] == whole[::-1]
    assert admin("GET", "/v1/tokens?_start=x").error["field"] == "_start"
    assert admin("GET", "/v1/tokens?_sort=nonsense").error["field"] == "_sort"


@pytest.mark.parametrize(
    ("offline", "only_on", "named"),
    [
        ((), "", ""),
        (("db2", "db3"), "", "db2, db3"),
        (("worker",), "", ""),
        (("db2", "db3"), "node-db3", "db3"),
        (("db2",), "node-db3", ""),
    ],
    ids=["all online", "two replicas", "a worker", "the token of an offline agent", "the token of an online agent"],
)
def test_a_revocation_names_the_offline_machines_that_may_still_accept_the_token(
    admin: Client,
    cluster: FakeCluster,
    monkeypatch: pytest.MonkeyPatch,
    offline: tuple[str, ...],
    only_on: str,
    named: str,
) -> None:
    cluster.names |= {f"node-{name}": name for name in ("db3", "db2", "worker")}
    cluster.failed = offline
    members = [replace(member, can_vote=member.name != "worker") for member in cluster.member_views()]
    monkeypatch.setattr(cluster, "member_views", lambda: members)
    cluster.token_rows["id-viewer"] = replace(cluster.token_rows["id-viewer"], node_id=only_on)
    warning = f"cannot reach {named}. A machine that runs, but is cut off, accepts a revoked token until it is back"
    assert admin("DELETE", "/v1/tokens/id-viewer").json.get("warnings") == ([warning] if named else None)
