"""`?short=true` returns lines of text."""

from __future__ import annotations

import pytest


def test_a_list_of_several_slices_has_a_line_for_each_item(admin, cluster):
    cluster.add_job("a")
    for number in range(450):
        cluster.add_execution("a", output_tail=f"first\n{number}\n")
    cluster.wall_us += 10**9
    response = admin("GET", "/v1/executions/a?short=true")
    assert (response.headers.get_content_type(), response.headers["X-Total-Count"]) == ("text/plain", "450")
    assert [int(line.split()[-1]) for line in response.body.splitlines()] == list(range(450))


def test_a_child_names_its_parents_in_place_of_a_schedule(admin, cluster):
    cluster.add_job("a")
    response = admin("POST", "/v1/jobs?short=true", {"name": "b", "parent_jobs": ["a"], "command": "true"})
    assert response.body.split()[:4] == [b"b", b"new", b"after", b"a"]


def test_a_write_with_an_idempotency_key_has_no_status(admin):
    job = {"name": "a", "schedule": "@daily", "command": "true"}
    response = admin("POST", "/v1/jobs?short=true", job, {"Idempotency-Key": "1"})
    assert (response.status, response.body.split()[:3]) == (201, [b"a", b"-", b"@daily"])


@pytest.mark.parametrize("path", ["jobs?short=false", "jobs?short=%ff", "pause?short=true", "executions/no?short=true"])
def test_other_values_other_routes_and_errors_keep_their_json(admin, path):
    assert admin("GET", f"/v1/{path}").json == admin("GET", f"/v1/{path.partition('?')[0]}").json


@pytest.mark.parametrize(
    ("fields", "shown"),
    [
        ({"executor": "http", "executor_config": {"url": "http://nas/scan"}}, "GET http://nas/scan"),
        ({"executor": "http", "executor_config": {"url": "http://nas/", "method": "POST"}}, "POST http://nas/"),
        ({"executor": "monitor"}, "(monitor)"),
        ({"executor": "shell", "executor_config": {"command": "df -h"}}, "df -h"),
    ],
)
def test_the_last_column_says_what_any_kind_of_job_does(admin, fields, shown):
    assert admin("POST", "/v1/jobs", {"name": "a", "schedule": "@daily", **fields}).status == 201
    assert admin("GET", "/v1/jobs?short=true").body.decode().endswith(f"  {shown}\n")


def test_an_unchanged_job_has_no_line(admin, cluster):
    cluster.add_job("a")
    response = admin("GET", "/v1/jobs/a?short=true", None, {"If-None-Match": "*"})
    assert (response.status, response.body) == (304, b"")
