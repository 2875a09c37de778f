"""Disabling a parent warns about the children that it keeps from running."""

from __future__ import annotations

import pytest

from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster
from tests.unit.api.jobs.family import WARNING, add_family


@pytest.mark.parametrize(("method", "suffix", "body"), [("POST", "/toggle", None), ("PATCH", "", {"disabled": True})])
def test_disabling_a_parent_warns_unless_it_is_the_last_one(
    admin: Client, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, method: str, suffix: str, body: object
) -> None:
    add_family(cluster, monkeypatch)
    responses = [admin(method, f"/v1/jobs/{name}{suffix}", body) for name in ("photos", "db")]
    assert [one.json.get("warnings") for one in responses] == [[WARNING], None]
