"""The start deadline that the job form chooses for a job of a machine that is sometimes offline."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import HOUR_US
from meshcron.domain.notices import SOMETIMES_OFFLINE
from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Browser
from tests.unit.web.job_form import fields, new_form
from tests.unit.web.reading import page

JOB = {"name": "a", "schedule": "@daily", "command": "true"}


@pytest.fixture(autouse=True)
def desktops(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    members = [replace(view, facts={**view.facts, SOMETIMES_OFFLINE: "true"}) for view in cluster.member_views()]
    monkeypatch.setattr(cluster, "member_views", lambda: members)


def saved_hours(admin: Browser, cluster: FakeCluster, path: str, form: dict[str, str]) -> float:
    assert admin.post(path, **form).status == 303
    return cluster.views[form.get("name", "a")].job.start_deadline_us / HOUR_US


@pytest.mark.parametrize(
    ("typed", "hours"),
    [
        ({}, 24),
        ({"schedule": "@weekly"}, 168),
        ({"start_deadline": "1h"}, 1),
        ({"start_deadline": "3h"}, 3),
        ({"schedule": "0 18 * * *"}, 1),
        ({"reboots": "true"}, 1),
        ({"executor": "monitor"}, 1),
    ],
)
def test_a_new_job_gets_its_period(admin: Browser, cluster: FakeCluster, typed: dict[str, str], hours: int) -> None:
    assert saved_hours(admin, cluster, "/ui/new", new_form(admin) | JOB | typed) == hours


def test_the_yaml_of_a_new_job_shows_the_period(admin: Browser) -> None:
    html = admin.post("/ui/new", **new_form(admin) | JOB | {"do": "yaml"}).body.decode()
    assert "start_deadline: 24h" in fields(html)["yaml"]


@pytest.mark.parametrize(
    ("path", "first", "then", "hours"),
    [
        ("/ui/jobs/a/edit", "", {"command": "false"}, 24),
        ("/ui/jobs/a/edit", "", {"schedule": "0 18 * * *"}, 1),
        ("/ui/jobs/a/edit", "", {"schedule": "0 18 * * *", "start_deadline": "2h"}, 2),
        ("/ui/jobs/a/edit", "1h", {"schedule": "@weekly"}, 1),
        ("/ui/jobs/a/edit", "3h", {"schedule": "@weekly"}, 3),
        ("/ui/new?from=a", "", {"name": "b", "schedule": "0 18 * * *"}, 1),
    ],
)
def test_only_a_period_follows_the_schedule_of_an_edited_or_copied_job(
    admin: Browser, cluster: FakeCluster, path: str, first: str, then: dict[str, str], hours: int
) -> None:
    saved_hours(admin, cluster, "/ui/new", new_form(admin) | JOB | {"start_deadline": first})
    assert saved_hours(admin, cluster, path, fields(page(admin, path)) | then) == hours
