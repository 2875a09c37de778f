"""Times far ahead stop no agent: the last day of 9999, which users write for "forever", and 2040 on 32 bits."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.simulation.cluster import Cluster
from tests.simulation.outcomes.api import SimulatedApi
from tests.simulation.scenes import formed_cluster, led, put, runs_of

pytestmark = pytest.mark.usefixtures("any_time_t")

LAST = "9999-12-31T23:59:59Z"


@pytest.fixture
def world() -> Cluster:
    return formed_cluster(1, hosts=1)


@pytest.fixture
def api(world: Cluster) -> Iterator[SimulatedApi]:
    with closing(SimulatedApi(world)) as api:
        yield api


@pytest.mark.parametrize(
    "fields",
    [
        {"skip": ["forever"]},
        {"blackout": ["2027-01-01..9999-12-31"]},
        {"weeks": 2, "starts_at": LAST},
        {"schedule": "@at 9999-12-31T23:59:59-12:00"},
        {"standalone": True, "tags": {"at": "0"}, "schedule": "@daily", "starts_at": "2040-01-01T00:00:00Z"},
    ],
    ids=lambda fields: next(iter(fields)),
)
def test_a_job_that_is_far_ahead_does_not_run_and_other_jobs_do(world: Cluster, api: SimulatedApi, fields) -> None:
    """The agent also starts again with that job in its data."""
    assert api.send("PUT", "/v1/calendars/forever", {"text": "2027-01-01..9999-12-31"}).status < 300
    body = {"name": "far", "schedule": "* * * * * *", "timezone": "Europe/Berlin", "command": "true"} | fields
    assert api.send("POST", "/v1/jobs", body).status == 201
    world.run_for(5)
    host = led(world)
    host.crash()
    host.start()
    led(world)
    other_uid = put(world, "other")
    world.run_for(5)
    assert any(execution.status == "success" for execution in runs_of(world, other_uid))
    jobs = {job["name"]: job for job in api.send("GET", "/v1/jobs").body}
    assert (jobs["far"]["success_count"], jobs["far"]["error_count"]) == (0, 0)


@pytest.mark.parametrize("fields", [{}, {"jitter": "1s"}], ids=["plain", "jitter"])
def test_no_tick_after_9999_is_listed(api: SimulatedApi, fields: dict[str, str]) -> None:
    body = {"name": "far", "schedule": "@every 1h", "command": "true", "starts_at": "9999-12-31T22:00:00Z"} | fields
    assert api.send("POST", "/v1/jobs", body).status == 201
    hours = [tick["at"][:13] for tick in api.send("GET", "/v1/jobs/far/next").body]
    assert hours == ["9999-12-31T22", "9999-12-31T23"]
