"""The day of each job: what ran, and what comes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import HOUR_US, MINUTE_US, SECOND_US
from meshcron.domain.model import Status
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, FakeCluster


@pytest.fixture(autouse=True)
def hours(cluster: FakeCluster) -> None:
    """Each job runs every hour. It is noon."""
    cluster.is_even, cluster.step_us = True, HOUR_US
    cluster.wall_us = NOW_US + 12 * HOUR_US


def ran(cluster: FakeCluster, name: str, hour: float, status: Status = Status.SUCCESS) -> str:
    """A run at that hour of the day, for a second. Returns its id."""
    at_us = NOW_US + int(hour * HOUR_US)
    one = cluster.add_execution(
        name, status, scheduled_wall_us=at_us, started_wall_us=at_us, finished_wall_us=at_us + SECOND_US
    )
    cluster.note_end(name, str(status), one.finished_wall_us)
    return one.run_id


def add(cluster: FakeCluster, name: str, next_hour: float) -> None:
    view = cluster.add_job(name)
    cluster.views[name] = replace(view, next_wall_us=NOW_US + int(next_hour * HOUR_US))


def test_marks_and_ticks(admin: Client, cluster: FakeCluster) -> None:
    """Good runs close together are one mark, a failure is one of its own and can be opened."""
    add(cluster, "backup", 16)
    for minute in range(3):
        ran(cluster, "backup", 6 + minute / 60)
    failed = ran(cluster, "backup", 7, Status.FAILED)
    ran(cluster, "backup", 8)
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


def test_only_these_hours(admin: Client, cluster: FakeCluster) -> None:
    """One end is enough: then it is a day."""
    add(cluster, "backup", 13)
    for hour in (-40, 1, 5):
        ran(cluster, "backup", hour)

    def begins(query: str) -> list[str]:
        (row,) = admin("GET", f"/v1/day?{query}").json
        return [mark["from"] for mark in row["marks"]]

    assert begins("from=2030-01-01T00:00:00Z&to=2030-01-01T02:00:00Z") == ["2030-01-01T01:00:00Z"]
    assert begins("from=2030-01-01T02:00:00Z") == ["2030-01-01T05:00:00Z"]
    assert begins("to=2029-12-31T00:00:00Z") == ["2029-12-30T08:00:00Z"]


def test_the_most_important_first(admin: Client, cluster: FakeCluster) -> None:
    """Who needs somebody, what runs now, then what ended last; what has nothing in these hours is left out."""
    for name in ("early", "late", "failed", "idle"):
        add(cluster, name, 100)
    ran(cluster, "early", 1)
    ran(cluster, "late", 2)
    ran(cluster, "failed", 0.5, Status.FAILED)
    answer = admin("GET", "/v1/day")
    assert [row["job"] for row in answer.json] == ["failed", "late", "early"]
    assert answer.headers["X-Total-Count"] == "3"
    assert [row["job"] for row in admin("GET", "/v1/day?_start=1&_end=2").json] == ["late"]


@pytest.mark.parametrize(
    ("query", "field", "hint"),
    [
        ("from=x", "from", "RFC 3339"),
        ("from=2030-01-02T00:00:00Z&to=2030-01-01T00:00:00Z", "to", "a time after 2030-01-02T00:00:00Z"),
        ("from=2030-01-01T00:00:00Z&to=2030-02-01T00:00:00Z", "to", "2030-01-08T00:00:00Z or earlier"),
        ("_sort=name", "_sort", "leave it out"),
    ],
)
def test_wrong_hours(admin: Client, query: str, field: str, hint: str) -> None:
    """The error says what is possible."""
    answer = admin("GET", f"/v1/day?{query}")
    assert (answer.status, answer.error["field"]) == (400, field)
    assert hint in answer.error["hint"]


def test_a_run_that_goes_on(admin: Client, cluster: FakeCluster) -> None:
    """Its mark ends now, however long ago it began; a skipped tick of yesterday is not of today."""
    add(cluster, "long", 13)
    nowhere = {"started_wall_us": 0, "finished_wall_us": 0}
    cluster.add_execution("long", Status.SKIPPED, scheduled_wall_us=NOW_US - 30 * HOUR_US, **nowhere)
    began_us = NOW_US - 20 * HOUR_US
    cluster.add_execution("long", Status.RUNNING, scheduled_wall_us=began_us, started_wall_us=began_us + MINUTE_US)
    (row,) = admin("GET", "/v1/day").json
    assert [(mark["status"], mark["from"], mark["to"]) for mark in row["marks"]] == [
        ("running", "2029-12-31T04:01:00Z", "2030-01-01T12:00:00Z")
    ]
