"""`/v1/history/counts`: the number of executions by outcome in each time bucket."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import HOUR_US, MINUTE_US, SECOND_US
from meshcron.domain.model import Status
from meshcron.service.reads import counts
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, FakeCluster


def add_finished(cluster: FakeCluster, name: str, minute: int, status: Status) -> None:
    """Add a finished execution that was due the given number of minutes after midnight."""
    due_us = NOW_US + minute * MINUTE_US
    cluster.add_execution(name, status, scheduled_wall_us=due_us, finished_wall_us=due_us + SECOND_US)


@pytest.fixture(autouse=True)
def morning(cluster: FakeCluster) -> None:
    """Set the clock to 03:00, and add one job that failed and recovered, and another that still fails."""
    cluster.wall_us = NOW_US + 3 * HOUR_US
    for name in ("mended", "broken"):
        cluster.add_job(name)
        add_finished(cluster, name, 10, Status.FAILED)
    add_finished(cluster, "mended", 20, Status.SUCCESS)
    add_finished(cluster, "broken", 40, Status.LOST)
    add_finished(cluster, "broken", 50, Status.SKIPPED)
    add_finished(cluster, "broken", 59, Status.KILLED)
    cluster.add_execution("broken", Status.RUNNING, scheduled_wall_us=NOW_US + 59 * MINUTE_US)


def row(begin: str, *numbers: int) -> dict[str, object]:
    """Build the expected counts of the time bucket that starts at `begin`."""
    return {"from": begin} | dict(zip(("success", "failed", "mended", "skipped"), numbers, strict=True))


def test_run_counts_default_to_half_hour_buckets_over_one_day(admin: Client) -> None:
    found = admin("GET", "/v1/history/counts").json
    assert len(found) == 48
    assert found[42:44] == [row("2030-01-01T00:00:00Z", 1, 1, 1, 0), row("2030-01-01T00:30:00Z", 0, 1, 0, 1)]
    assert found[44:] == [row(f"2030-01-01T{at}:00Z", 0, 0, 0, 0) for at in ("01:00", "01:30", "02:00", "02:30")]


def test_run_count_buckets_start_at_multiples_of_the_bucket_length(admin: Client) -> None:
    """This holds even if the requested start time, `since`, is not such a multiple."""
    found = admin("GET", "/v1/history/counts?step=2h&since=2030-01-01T00:05:00Z").json
    assert found == [row("2030-01-01T00:00:00Z", 1, 2, 1, 1), row("2030-01-01T02:00:00Z", 0, 0, 0, 0)]


def test_run_counts_include_all_failures_when_the_history_is_read_in_several_pages(
    admin: Client, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(counts, "PAGE_ROWS", 4)
    for _ in range(10):
        add_finished(cluster, "broken", 70, Status.TIMEOUT)
    assert admin("GET", "/v1/history/counts").json[44] == row("2030-01-01T01:00:00Z", 0, 10, 0, 0)


@pytest.mark.parametrize(
    ("query", "field", "hint"),
    [
        ("step=x", "step", ""),
        ("step=0s", "step", "1m27s or longer"),
        ("step=1ms", "step", "1m27s or longer"),
        ("step=10m&since=2029-12-01T00:00:00Z", "step", "44m52s or longer"),
        ("since=2031-01-01T00:00:00Z", "since", "a time before 2030-01-01T03:00:00Z"),
        ("since=2020-01-01T00:00:00Z", "since", "2029-10-03T03:00:00Z or later"),
    ],
)
def test_excessive_or_invalid_count_query_is_rejected_with_the_allowed_limit(
    admin: Client, query: str, field: str, hint: str
) -> None:
    """A query for run counts that is invalid or too large gets 400. If the error suggests a bucket length (`step`), a
    query with that length is accepted."""
    response = admin("GET", f"/v1/history/counts?{query}")
    assert (response.status, response.error["field"]) == (400, field)
    assert hint in response.error["hint"]
    if field == "step" and hint:
        assert admin("GET", f"/v1/history/counts?{query}&step={hint.split(maxsplit=1)[0]}").status == 200
