"""The schedules of the cluster, of machines and of jobs are paused and resumed over HTTP."""

from __future__ import annotations

import pytest

from meshcron.domain.commands import SetPaused
from meshcron.domain.constants import SECOND_US
from meshcron.text.times import instant_text
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster

NOTHING_PAUSED = {
    "paused": False,
    "allow_new_jobs": True,
    "until": None,
    "by": "",
    "tags": [],
    "jobs": [],
    "drained": [],
}


@pytest.fixture
def viewer(port: int) -> Client:
    """A client with a read-only viewer token."""
    return Client(port, SECRETS["viewer"])


@pytest.fixture
def operator(port: int) -> Client:
    """A client whose token may run jobs."""
    return Client(port, SECRETS["operator"])


@pytest.fixture
def editor(port: int) -> Client:
    """A client whose token may change jobs."""
    return Client(port, SECRETS["editor"])


def test_pausing_or_unpausing_the_cluster_returns_the_new_pause_state(
    admin: Client, viewer: Client, cluster: FakeCluster
) -> None:
    """The response says whether the cluster is paused, and by whom."""
    paused = NOTHING_PAUSED | {"paused": True, "allow_new_jobs": False, "by": "admin"}
    assert admin("POST", "/v1/pause").json == paused
    assert viewer("GET", "/v1/pause").json == paused
    assert admin("POST", "/v1/unpause").json == NOTHING_PAUSED
    asked = [command for command, _ in cluster.commands]
    assert asked == [SetPaused(True, "admin@127.0.0.1", by="admin"), SetPaused(False, "admin@127.0.0.1")]


@pytest.mark.parametrize("how", ["for", "until"])
def test_tag_can_be_paused_for_a_duration_or_until_a_time(operator: Client, cluster: FakeCluster, how: str) -> None:
    until = instant_text(cluster.wall_us + 7200 * SECOND_US)
    body = {"tag": "role=web", how: "2h" if how == "for" else until}
    response = operator("POST", "/v1/pause", body).json
    assert response == NOTHING_PAUSED | {"tags": [{"tag": "role=web", "until": until, "by": "operator"}]}
    assert operator("POST", "/v1/unpause", {"tag": "role=web"}).json == NOTHING_PAUSED


def test_operator_can_pause_and_unpause_individual_jobs(operator: Client, cluster: FakeCluster) -> None:
    """If one of the named jobs does not exist, none of them is paused."""
    cluster.add_job("a")
    cluster.add_job("b")
    assert operator("POST", "/v1/pause", {"jobs": ["a", "c"]}).status == 404
    assert operator("GET", "/v1/pause").json == NOTHING_PAUSED
    response = operator("POST", "/v1/pause", {"jobs": ["a", "b"], "for": "1m"}).json
    until = instant_text(cluster.wall_us + 60 * SECOND_US)
    assert response["jobs"] == [{"job": name, "until": until, "by": "operator"} for name in "ab"]
    assert operator("POST", "/v1/unpause", {"jobs": ["a"]}).json["jobs"] == response["jobs"][1:]
    operator("POST", "/v1/pause", {"jobs": ["a"]})
    assert operator("GET", "/v1/pause").json["jobs"][0] == {"job": "a", "until": None, "by": "operator"}


def test_setting_the_paused_until_field_pauses_a_job(editor: Client, cluster: FakeCluster) -> None:
    """A PATCH request sets `paused_until`. The job's `paused_by` field then names the user who sent it, and a client
    cannot overwrite that field."""
    cluster.add_job("a")
    until = instant_text(cluster.wall_us + 60 * SECOND_US)
    job = editor("PATCH", "/v1/jobs/a", {"paused_until": until}).json
    assert (job["paused_until"], job["paused_by"]) == (until, "editor")
    again = editor("PUT", "/v1/jobs/a", job | {"paused_by": "nobody"}).json
    assert (again["paused_until"], again["paused_by"]) == (until, "editor")
    job = editor("PATCH", "/v1/jobs/a", {"paused_until": None}).json
    assert (job["paused_until"], job["paused_by"]) == (None, "")


def test_paused_cluster_rejects_new_jobs_but_allows_edits_and_manual_runs(editor: Client, cluster: FakeCluster) -> None:
    """A paused Dkron cluster rejects new jobs too."""
    cluster.add_job("a")
    editor("POST", "/v1/pause")
    refused = editor("POST", "/v1/jobs", {"name": "b", "schedule": "@every 1h", "command": "true"})
    assert (refused.status, refused.json["error"]["code"]) == (503, "paused")
    assert "b" not in cluster.views
    assert editor("PATCH", "/v1/jobs/a", {"command": "false"}).status == 200
    assert editor("POST", "/v1/jobs/a").status == 200


@pytest.mark.parametrize(
    ("body", "allowed"),
    [
        ({"allow_new_jobs": True}, True),
        ({"for": "2h"}, True),
        ({}, False),
        ({"for": "2h", "allow_new_jobs": False}, False),
    ],
)
def test_a_cluster_pause_allows_new_jobs_if_it_has_a_duration_or_sets_allow_new_jobs(
    editor: Client, cluster: FakeCluster, body: object, allowed: bool
) -> None:
    """The rule is the same for creating a job and for `apply`. The response warns that all schedules are paused."""
    assert editor("POST", "/v1/pause", body).json["allow_new_jobs"] is allowed
    job = {"name": "a", "schedule": "@every 1h", "command": "true"}
    created = editor("POST", "/v1/jobs", job)
    applied = editor("POST", "/v1/apply", {"jobs": [job | {"name": "b"}]})
    assert (created.status, applied.status) == ((201, 200) if allowed else (503, 400))
    assert set(cluster.views) == ({"a", "b"} if allowed else set())
    if allowed:
        assert "all schedules are paused" in created.json["warnings"][0]
        assert applied.json["changes"][0]["warnings"] == created.json["warnings"]


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({"for": "2h", "until": "2999-01-01T00:00:00Z"}, "for"),
        ({"for": "0s"}, "for"),
        ({"for": "soon"}, "for"),
        ({"until": "2000-01-01T00:00:00Z"}, "until"),
        ({"until": 5}, "until"),
        ({"tag": "web"}, "tag"),
        ({"tag": "role=web,zone=a"}, "tag"),
        ({"tag": "role=web", "jobs": ["a"]}, "tag"),
        ({"jobs": "a"}, "jobs"),
        ({"allow_new_jobs": "maybe"}, "allow_new_jobs"),
        ({"tag": "meshcron.host=nas", "drain": "maybe"}, "drain"),
        ({"tag": "role=web", "drain": True}, "drain"),
        ({"drain": True}, "drain"),
    ],
)
def test_invalid_pause_request_is_rejected_and_pauses_nothing(
    operator: Client, cluster: FakeCluster, body: object, field: str
) -> None:
    cluster.add_job("a")
    refused = operator("POST", "/v1/pause", body)
    assert (refused.status, refused.json["error"]["field"]) == (400, field)
    assert not cluster.commands
