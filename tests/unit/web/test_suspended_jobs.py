"""A job that an internal error keeps from running needs attention, in the API and on the pages."""

from __future__ import annotations

import pytest

from meshcron.domain.suspensions import Suspension
from tests.faults.injection import CAUSE, MARKED, failing
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS
from tests.unit.web.reading import EVIL, page, words

SUSPENDED = f"The job is suspended after an error on db1: {CAUSE}."
DISABLED = f"The job was disabled, because it crashed the agent on db1 twice: {CAUSE}."
STOPPED = f"The job was stopped on db1, because it crashed that agent twice: {CAUSE}."


@pytest.fixture
def api(admin):
    return Client(admin.port, SECRETS["admin"])


def suspend(cluster, kind="suspended", cause=CAUSE):
    """The job has succeeded before."""
    cluster.add_job(MARKED, disabled=kind == "disabled")
    cluster.add_execution(MARKED)
    uid = cluster.views[MARKED].uid
    cluster.health.put_suspension(Suspension(uid=uid, kind=kind, machine="db1", cause=cause, since_wall_us=1, index=1))


def shown(api):
    health = api("GET", f"/v1/jobs/{MARKED}").json["health"]
    return health["status"], health["needs_attention"], health["reason"]


@pytest.mark.parametrize(("kind", "reason"), [("suspended", SUSPENDED), ("disabled", DISABLED), ("stopped", STOPPED)])
def test_the_api_and_the_pages_name_the_cause(cluster, admin, api, kind, reason):
    suspend(cluster, kind)
    assert shown(api) == ("unrunnable", True, reason)
    assert api("GET", "/v1/stats/health").json["needs_attention"] == 1
    assert f"marked cannot run {reason}" in words(page(admin, "/ui"))
    assert reason in words(page(admin, f"/ui/jobs/{MARKED}"))


@pytest.mark.parametrize(
    ("kind", "status", "reason"),
    [
        ("suspended", "unrunnable", f"{SUSPENDED} This was acknowledged."),
        ("disabled", "disabled", "The job is disabled."),
    ],
)
def test_an_acknowledged_suspension_needs_no_attention_but_is_not_ok(cluster, admin, api, kind, status, reason):
    suspend(cluster, kind)
    assert admin.send(f"/ui/jobs/{MARKED}", do="wait").status == 303
    assert shown(api) == (status, False, reason)


@pytest.mark.usefixtures("contained")
@pytest.mark.parametrize("function", ["service/service.py:Service.coming", "service/health/holds.py:Holds.of"])
def test_a_job_that_cannot_be_described_either_still_says_that_it_does_not_run(cluster, api, function):
    suspend(cluster)
    with failing(function, cluster.views[MARKED].uid):
        assert shown(api) == ("unrunnable", True, SUSPENDED)


def test_the_text_of_an_error_stays_text(cluster, admin):
    suspend(cluster, cause=EVIL)
    assert all(EVIL not in page(admin, path) for path in ("/ui", "/ui/jobs", f"/ui/jobs/{MARKED}"))
