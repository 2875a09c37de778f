"""A write refuses a name that was meant to narrow it, and ignores other unknown names."""

from __future__ import annotations

import pytest

TIME = "2020-01-01T03:00:00Z"
TOKEN = {"name": "ci", "role": "operator"}

REFUSED = [
    ("POST pause", {"job": "a"}, "job"),
    ("POST pause", {"name": "a"}, "name"),
    ("POST pause", {"Jobs": ["a"]}, "Jobs"),
    ("POST pause", {"tags": {"role": "web"}}, "tags"),
    ("POST pause", {"tag": "role=web", "job": "a"}, "job"),
    ("POST pause", {"jobs": ["a"], "duration": "1h"}, "duration"),
    ("POST pause", {"job": "a", "reason": "upgrade"}, "job"),
    ("POST pause?jobs=a", None, "jobs"),
    ("POST pause?tags[role]=web", None, "tags[role]"),
    ("POST pause?for=1h", None, "for"),
    ("POST unpause", {"job": "a"}, "job"),
    ("POST local/pause", {"job": "a"}, "job"),
    ("POST local/unpause?jobs=a", None, "jobs"),
    ("POST jobs/a", {"agents": ["agent1"]}, "agents"),
    ("POST jobs/a/run", {"time": TIME, "env": {"A": "1"}}, "time"),
    ("POST jobs/a/run?agents=agent1", {"event": "push"}, "agents"),
    (f"POST jobs/a/run?time={TIME}", {}, "time"),
    ("POST jobs/a/run-on", {"agents": ["agent1"], "time": TIME}, "time"),
    ("POST jobs/a/run-as-of?agents=agent1", {"time": TIME}, "agents"),
    ("POST jobs/a/seen?run_id=1", None, "run_id"),
    ("POST runs/1/rerun?only_failed=true", None, "only_failed"),
    ("POST runs/1/kill", {"agent": "agent1"}, "agent"),
    ("DELETE jobs/a/executions?status=failed", None, "status"),
    ("DELETE executions/a", {"before": TIME}, "before"),
    ("POST tokens", TOKEN | {"expires": "1d"}, "expires"),
    ("POST tokens", TOKEN | {"expiresIn": 1}, "expiresIn"),
    ("POST tokens", TOKEN | {"job": "a"}, "job"),
    ("POST invitations?expires_in=1m", None, "expires_in"),
    ("POST restore?jobs=a", [], "jobs"),
    ("POST leave", {"name": "agent2"}, "name"),
]

ACCEPTED = [
    ("POST pause", None),
    ("POST pause", {"reason": "upgrade", "on": True}),
    ("POST pause", {"job": "", "tags": {}}),
    ("POST pause?jobs=a", {"jobs": ["a"], "name": "upgrade"}),
    ("POST pause", {"jobs": [], "tag": "role=web"}),
    ("POST jobs/a", {"name": "a", "schedule": "@daily", "tags": {"role": "web"}}),
    ("POST jobs/a/run", {"specversion": "1.0", "time": TIME, "agents": ["ci"], "dry_run": True}),
    ("POST jobs/a/run?time=1893456000.5", {}),
    ("POST jobs/a/run?preview=true", {"tag": "v1.2"}),
    ("POST jobs/a/toggle", "not an object"),
    ("POST tokens", TOKEN | {"expires": "1d", "expires_in": "1d"}),
    ("DELETE jobs/a/executions?pretty&_start=0", None),
    ("DELETE jobs/a?dry_run=false", None),
    ("GET pause?job=a&dry_run=true", None),
]


@pytest.fixture
def send(admin, cluster):
    cluster.add_job("a")
    return lambda line, body: admin(*line.replace(" ", " /v1/").split(), body)


@pytest.mark.parametrize(("line", "body", "field"), REFUSED)
def test_an_ignored_limit_is_refused_and_nothing_is_written(send, cluster, line, body, field):
    response = send(line, body)
    assert (response.status, response.error["field"], cluster.commands) == (400, field, [])


@pytest.mark.parametrize(("line", "body"), ACCEPTED)
def test_other_requests_succeed_without_a_warning(send, line, body):
    response = send(line, body)
    assert response.status in {200, 201}
    assert "warnings" not in response.json


@pytest.mark.parametrize("verb", ["pause", "unpause"])
@pytest.mark.parametrize(
    ("prefix", "body", "field"),
    [
        ("", {"jobs": []}, "jobs"),
        ("", {"jobs": ""}, "jobs"),
        ("", {"jobs": [], "tag": ""}, "jobs"),
        ("", {"jobs": None}, "jobs"),
        ("", {"tag": None}, "tag"),
        ("local/", {"jobs": None}, "jobs"),
        ("local/", {"jobs": []}, "jobs"),
    ],
)
def test_an_empty_selection_is_refused_and_nothing_is_written(send, cluster, verb, prefix, body, field):
    response = send(f"POST {prefix}{verb}", body)
    assert (response.status, cluster.commands) == (400, [])
    assert response.error["field"] == field
