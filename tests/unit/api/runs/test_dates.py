"""The routes for a job's past times read dates in the job's time zone."""

from __future__ import annotations

import pytest


@pytest.mark.parametrize(
    ("time", "as_of"), [("2029-12-31", "2029-12-30T15:00:00Z"), ("2029-12-31 09:00", "2029-12-31T00:00:00Z")]
)
def test_the_time_of_a_run_is_in_the_zone_of_its_job(admin, cluster, time, as_of):
    cluster.add_job("a", timezone="Asia/Tokyo")
    assert admin("POST", "/v1/jobs/a/run-as-of?wait=20", {"time": time}).json["as_of"] == as_of


def test_a_period_has_the_whole_days_of_the_jobs_zone(admin, cluster):
    cluster.add_job("a", timezone="Asia/Tokyo")
    cluster.step_us = 8 * 3600 * 10**6
    times = admin("GET", "/v1/jobs/a/times?since=2029-12-30&until=2029-12-30").json
    assert [time["at"] for time in times] == ["2029-12-29T16:00:00Z", "2029-12-30T00:00:00Z", "2029-12-30T08:00:00Z"]
