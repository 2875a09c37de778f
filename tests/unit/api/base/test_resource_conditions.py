"""Conditional requests for calendars, secrets and receivers."""

from __future__ import annotations

import pytest

from meshcron.domain.model import Resource
from meshcron.domain.notices import Receiver
from meshcron.domain.resource_revisions import revision_of
from meshcron.service.keyring import resource_of
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster

BODIES = {
    "/v1/calendars/a": ({"text": "2099-01-01"}, {"text": "2099-01-02"}),
    "/v1/secrets/A": ({"value": "first"}, {"value": "second"}),
    "/v1/notify/a": ({"to": "first@example.org"}, {"to": "second@example.org"}),
    "/v1/notify/hook": ({"to": "https://a.lan/first"}, {"to": "https://a.lan/second"}),
}


@pytest.mark.parametrize("path", BODIES)
def test_a_write_with_an_old_etag_changes_nothing(admin: Client, cluster: FakeCluster, path: str) -> None:
    first, second = BODIES[path]
    old = admin("PUT", path, first, {"If-None-Match": "*"}).headers["ETag"]
    new = admin("PUT", path, second, {"If-Match": old}).headers["ETag"]
    assert old != new == admin("GET", path).headers["ETag"]
    stored = dict(cluster.resources)
    failing = [{"If-Match": old}, {"If-Match": f"W/{new}"}, {"If-None-Match": "*"}, {"If-None-Match": new}]
    for headers in failing:
        assert [admin("PUT", path, first, headers).status, admin("DELETE", path, None, headers).status] == [412, 412]
    assert (admin("PUT", path, first, {"If-Match": "7"}).status, cluster.resources) == (400, stored)
    assert admin("DELETE", path, None, {"If-Match": f"{old}, {new}"}).status == 200


@pytest.mark.parametrize("path", BODIES)
def test_if_match_never_creates_and_no_condition_always_replaces(admin: Client, path: str) -> None:
    first, second = BODIES[path]
    failing = [{"If-Match": "*"}, {"If-Match": '"7"'}, {"If-Match": "*", "If-None-Match": "*"}]
    assert [admin("PUT", path, first, headers).status for headers in failing] == [412] * 3
    assert admin("GET", path).status == 404
    writes = [(first, {}), (second, {}), (first, {"If-Match": "*"})]
    assert {admin("PUT", path, body, headers).status for body, headers in writes} <= {200, 201}


@pytest.mark.parametrize("path", BODIES)
def test_a_viewer_can_read_conditionally(admin: Client, viewer: Client, path: str) -> None:
    etag = admin("PUT", path, BODIES[path][0]).headers["ETag"]
    conditions = [{"If-None-Match": etag}, {"If-None-Match": '"7"'}, {"If-Match": etag}, {"If-Match": '"7"'}]
    assert [viewer("GET", path, None, headers).status for headers in conditions] == [304, 200, 200, 412]


def test_a_secret_is_shown_without_its_value_and_a_data_key_not_at_all(admin: Client, cluster: FakeCluster) -> None:
    admin("PUT", "/v1/secrets/A", {"value": "hunter2"})
    assert sorted(admin("GET", "/v1/secrets/A").json) == ["changed_at", "changed_by", "id", "name"]
    [data_key] = [name for _, name in cluster.resources if name != "A"]
    assert admin("GET", f"/v1/secrets/{data_key}").status == 404


def test_the_revision_of_an_unencrypted_receiver_does_not_depend_on_its_password() -> None:
    def stored(password: str) -> Resource:
        return resource_of("a", Receiver(kind="mail", to="root", password=password))

    assert revision_of(stored("first")) == revision_of(stored("second")) != revision_of(stored(""))
