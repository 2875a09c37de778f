"""`POST /v1/toggle` disables or enables several jobs."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from meshcron.api.base import job_list
from meshcron.service.actions.write_series import CONCURRENT_WRITES


def toggle(client, names, *, disabled=True):
    return client("POST", "/v1/toggle", {"jobs": names, "disabled": disabled})


def states(cluster):
    return {name: view.job.disabled for name, view in cluster.views.items()}


def test_only_the_named_jobs_in_the_other_state_are_written(admin, cluster):
    for name in "abc":
        cluster.add_job(name, disabled=name == "b")
    revision = cluster.views["b"].revision
    for _ in range(2):
        response = toggle(admin, ["b", "a", "a"]).json
        assert [(job["name"], job["disabled"]) for job in response["jobs"]] == [("b", True), ("a", True)]
    assert (states(cluster), cluster.views["b"].revision) == ({"a": True, "b": True, "c": False}, revision)
    toggle(admin, ["b"], disabled=False)
    assert states(cluster) == {"a": True, "b": False, "c": False}


@pytest.mark.parametrize(
    ("body", "status"),
    [
        ({"jobs": ["a", "unknown"], "disabled": True}, 404),
        ({"jobs": ["a"]}, 400),
        ({"disabled": True}, 400),
        ({"jobs": ["a"], "disabled": "no"}, 400),
        ({"jobs": [], "disabled": True}, 400),
    ],
)
def test_a_wrong_or_empty_request_changes_nothing(admin, cluster, body, status):
    cluster.add_job("a")
    assert (admin("POST", "/v1/toggle", body).status, states(cluster)) == (status, {"a": False})


def test_a_job_has_the_warnings_of_a_single_toggle(admin, cluster):
    admin("POST", "/v1/apply", {"source": "file", "jobs": [{"name": "a", "schedule": "@daily", "command": "true"}]})
    [job] = toggle(admin, ["a"]).json["jobs"]
    assert job["warnings"] == admin("POST", "/v1/jobs/a/toggle").json["warnings"]


def test_the_members_are_described_once_for_all_jobs(admin, cluster, monkeypatch):
    names = [cluster.add_job(f"job-{number}").job.name for number in range(2 * CONCURRENT_WRITES + 1)]
    monkeypatch.setattr(job_list, "statuses_of", statuses_of := Mock(wraps=job_list.statuses_of))
    assert len(toggle(admin, names).json["jobs"]) == len(names)
    assert (set(states(cluster).values()), statuses_of.call_count) == ({True}, 1)
