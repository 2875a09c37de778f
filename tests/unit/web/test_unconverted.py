"""Until the leader has converted old data, no failed job is shown as fine, and the machines can still be seen."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.state.health import HealthStates
from meshcron.domain.model import Status
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS


@pytest.fixture
def api(admin, cluster):
    cluster.add_job("a")
    cluster.add_execution("a", Status.FAILED)
    cluster.health = HealthStates()
    return Client(admin.port, SECRETS["admin"])


@pytest.mark.parametrize(
    "request_line",
    ["GET /v1/jobs", "GET /v1/jobs/a", "GET /v1/stats/health", "GET /v1/day", "GET /metrics", "POST /v1/jobs/a/toggle"],
)
def test_a_request_is_refused_before_it_changes_anything(api, cluster, request_line):
    response = api(*request_line.split())
    assert (response.status, response.error["code"], cluster.commands) == (503, "no_leader", [])
    assert "converted the data of an older version" in response.error["message"]
    cluster.health.is_derived = True
    assert api(*request_line.split()).status == 200


@pytest.mark.usefixtures("api")
@pytest.mark.parametrize("path", ["/ui/", "/ui/jobs", "/ui/jobs/a"])
def test_a_page_says_why_it_is_unavailable(admin, path):
    response = admin.get(path)
    assert (response.status, "converted the data of an older version" in response.body.decode()) == (503, True)


@pytest.mark.parametrize("path", ["/v1", "/v1/members", "/v1/leader", "/health", "/ui/machines", "/ui/login"])
def test_the_agent_and_its_machines_are_still_shown(api, path):
    assert api("GET", path).status == 200


def test_a_caller_without_a_token_learns_nothing(api):
    assert Client(api.port)("GET", "/v1/jobs").status == 401


def test_a_cluster_without_jobs_has_nothing_to_convert(admin, cluster):
    cluster.health = HealthStates()
    assert admin.get("/v1/jobs").json == []
