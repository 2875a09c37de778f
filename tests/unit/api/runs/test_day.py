"""`/v1/day`: the timeline of each job, with marks for its past runs and its upcoming ticks."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import HOUR_US, MINUTE_US, SECOND_US
from meshcron.domain.model import Status
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, FakeCluster


@pytest.fixture(autouse=True)
def hours(cluster: FakeCluster) -> None:
    """Make every job hourly, and set the clock to noon."""
    cluster.is_even, cluster.step_us = True, HOUR_US
    cluster.wall_us = NOW_US + 12 * HOUR_US


def add_run(cluster: FakeCluster, name: str, hour: float, status: Status = Status.SUCCESS) -> str:
    """Add a run of one second at the given hour of the day, and return its id."""
    at_us = NOW_US + int(hour * HOUR_US)
    one = cluster.add_execution(
        name, status, scheduled_wall_us=at_us, started_wall_us=at_us, finished_wall_us=at_us + SECOND_US
    )
    return one.run_id


def add(cluster: FakeCluster, name: str, next_hour: float) -> None:
    view = cluster.add_job(name)
    cluster.views[name] = replace(view, next_wall_us=NOW_US + int(next_hour * HOUR_US))


def test_day_timeline_merges_nearby_successes_and_keeps_failures_separate(admin: Client, cluster: FakeCluster) -> None:
    """Three successful runs a minute apart become one item on the timeline. A failed run is a separate item with its
    run ID, so that the web UI can link to it."""
    add(cluster, "backup", 16)
    for minute in range(3):
        add_run(cluster, "backup", 6 + minute / 60)
    failed = add_run(cluster, "backup", 7, Status.FAILED)
    add_run(cluster, "backup", 8)
    (row,) = admin("GET", "/v1/day").json
    assert row == {
        "job": "backup",
        "marks": [
            {"from": "2030-01-01T06:00:00Z", "to": "2030-01-01T06:02:01Z", "runs": 3, "status": "success"},
            {
                "from": "2030-01-01T07:00:00Z",
                "to": "2030-01-01T07:00:01Z",
                "run_id": failed,
                "due": "2030-01-01T07:00:00Z",
                "status": "failed",
                "mended": True,
            },
            {"from": "2030-01-01T08:00:00Z", "to": "2030-01-01T08:00:01Z", "runs": 1, "status": "success"},
        ],
        "next": ["2030-01-01T16:00:00Z", "2030-01-01T17:00:00Z"],
    }


def test_day_timeline_is_limited_to_the_requested_window(admin: Client, cluster: FakeCluster) -> None:
    """If only `from` or `to` is given, the window is one day long."""
    add(cluster, "backup", 13)
    for hour in (-40, 1, 5):
        add_run(cluster, "backup", hour)

    def begins(query: str) -> list[str]:
        (row,) = admin("GET", f"/v1/day?{query}").json
        return [mark["from"] for mark in row["marks"]]

    assert begins("from=2030-01-01T00:00:00Z&to=2030-01-01T02:00:00Z") == ["2030-01-01T01:00:00Z"]
    assert begins("from=2030-01-01T02:00:00Z") == ["2030-01-01T05:00:00Z"]
    assert begins("to=2029-12-31T00:00:00Z") == ["2029-12-30T08:00:00Z"]


def test_day_timeline_lists_failed_jobs_first_then_the_latest_finished(admin: Client, cluster: FakeCluster) -> None:
    """A job with no run or tick in the window is omitted."""
    for name in ("early", "late", "failed", "idle"):
        add(cluster, name, 100)
    add_run(cluster, "early", 1)
    add_run(cluster, "late", 2)
    add_run(cluster, "failed", 0.5, Status.FAILED)
    response = admin("GET", "/v1/day")
    assert [row["job"] for row in response.json] == ["failed", "late", "early"]
    assert response.headers["X-Total-Count"] == "3"
    assert [row["job"] for row in admin("GET", "/v1/day?_start=1&_end=2").json] == ["late"]


@pytest.mark.parametrize(
    ("query", "field", "hint"),
    [
        ("from=x", "from", "2030-01-31 12:00"),
        ("from=2030-01-02T00:00:00Z&to=2030-01-01T00:00:00Z", "to", "a time after 2030-01-02T00:00:00Z"),
        ("from=2030-01-01T00:00:00Z&to=2030-02-01T00:00:00Z", "to", "2030-01-08T00:00:00Z or earlier"),
        ("_sort=name", "_sort", "leave it out"),
    ],
)
def test_invalid_day_timeline_query_is_rejected_with_a_hint(admin: Client, query: str, field: str, hint: str) -> None:
    response = admin("GET", f"/v1/day?{query}")
    assert (response.status, response.error["field"]) == (400, field)
    assert hint in response.error["hint"]


def test_day_timeline_shows_a_running_execution_up_to_the_current_time(admin: Client, cluster: FakeCluster) -> None:
    """An execution began yesterday and is still running. Today's timeline shows it from its start until now."""
    # A tick that was skipped before the displayed day must not appear.
    add(cluster, "long", 13)
    never_started = {"started_wall_us": 0, "finished_wall_us": 0}
    cluster.add_execution("long", Status.SKIPPED, scheduled_wall_us=NOW_US - 30 * HOUR_US, **never_started)
    began_us = NOW_US - 20 * HOUR_US
    cluster.add_execution("long", Status.RUNNING, scheduled_wall_us=began_us, started_wall_us=began_us + MINUTE_US)
    (row,) = admin("GET", "/v1/day").json
    assert [(mark["status"], mark["from"], mark["to"]) for mark in row["marks"]] == [
        ("running", "2029-12-31T04:01:00Z", "2030-01-01T12:00:00Z")
    ]
