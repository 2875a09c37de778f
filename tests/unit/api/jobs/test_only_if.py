"""`only_if` is refused beside the options that ignore its result, except in a job that already has both."""

from __future__ import annotations

import pytest

CHECKED = {"name": "dump", "schedule": "@daily", "command": "x", "only_if": "ready"}

pytestmark = pytest.mark.parametrize(
    "option", [{"tags": {"role": "db:2"}}, {"retry_on": "other"}, {"concurrency": "replace"}], ids=str
)


def test_a_new_combination_is_refused(admin, cluster, option):
    [field] = option
    assert admin("POST", "/v1/jobs", CHECKED | option).error["field"] == field
    assert admin("POST", "/v1/apply", {"jobs": [CHECKED | option]}).error["field"] == f"jobs.0.{field}"
    assert not cluster.views
    assert admin("POST", "/v1/jobs", CHECKED | {"tags": {"role": "db:1"}, "concurrency": "queue"}).status == 201
    assert admin("PATCH", "/v1/jobs/dump", option).error["field"] == field
    assert admin("PATCH", "/v1/jobs/dump", option | {"only_if": None}).status == 200
    assert admin("PATCH", "/v1/jobs/dump", {"only_if": "ready"}).error["field"] == field


def test_a_job_with_the_combination_can_be_restored_edited_and_run(admin, cluster, option):
    job = CHECKED | option
    assert admin("POST", "/v1/restore", [job]).status == 200
    assert admin("PATCH", "/v1/jobs/dump", {"command": "y", "only_if": "other"}).status == 200
    assert admin("PUT", "/v1/jobs/dump", job | {"timeout": "1h"}).status == 201
    assert admin("POST", "/v1/apply", {"jobs": [job | {"command": "z"}]}).status == 200
    assert admin("POST", "/v1/jobs/dump/run").status == 200
    assert admin("GET", "/v1/export").json == [job | {"command": "z"}]
