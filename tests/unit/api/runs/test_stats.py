"""`/v1/stats`: summary figures of jobs, runs and members."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from meshcron.api.runs.stats import URGENT_MAX, midnight_us
from meshcron.domain.constants import HOUR_US, SECOND_US
from meshcron.domain.model import Status
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, FakeCluster


@pytest.fixture(autouse=True)
def zone(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Set the local time zone to Kathmandu, which is 5:45 ahead of UTC."""
    monkeypatch.setenv("TZ", "Asia/Kathmandu")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


def test_the_stats_endpoint_counts_jobs_members_and_the_runs_since_local_midnight(
    admin: Client, cluster: FakeCluster
) -> None:
    """`/v1/stats` returns these counts, and names the enabled job that runs next."""
    cluster.wall_us = NOW_US + 12 * HOUR_US
    # The disabled job has the earliest tick, but is not reported as the next job.
    for name, next_hour in (("a", 14), ("b", 13), ("off", 12.5)):
        view = cluster.add_job(name, disabled=name == "off")
        cluster.views[name] = replace(view, next_wall_us=NOW_US + int(next_hour * HOUR_US))
    for hour in (-6, -5):
        at_us = NOW_US + hour * HOUR_US
        cluster.add_execution("a", Status.FAILED, scheduled_wall_us=at_us, finished_wall_us=at_us + SECOND_US)
    cluster.add_execution("b", Status.RUNNING, scheduled_wall_us=NOW_US)
    assert admin("GET", "/v1/stats?days=1").json == {
        "jobs": {"total": 3, "disabled": 1, "failed": 1, "missed": 0, "needs_attention": 1},
        "running": 1,
        "today": {"since": "2029-12-31T18:15:00Z", "success": 0, "failed": 1, "mended": 0, "skipped": 0},
        "next": {"job": "b", "at": "2030-01-01T13:00:00Z"},
        "members": {"total": 2, "alive": 2, "voters": 2},
        "paused": False,
        "stats": [{"date": "2030-01-01T00:00:00Z", "success_count": 0, "failed_count": 0}],
    }


def test_the_health_summary_counts_jobs_by_state_and_lists_failed_jobs_first(
    admin: Client, cluster: FakeCluster
) -> None:
    """`/v1/stats/health` lists the jobs that have problems. A failed job comes first, even if its name sorts last."""
    for name in ("again", "first", "ok", "z-failed"):
        cluster.add_job(name)
    for number in range(URGENT_MAX):
        cluster.add_job(f"nowhere{number}", tags={"role": "none"})
    for name, status in (("again", "success"), ("ok", "success"), ("z-failed", "failed")):
        cluster.add_execution(name, Status(status))
    for name in ("again", "first"):
        cluster.views[name] = replace(cluster.views[name], open_runs=(cluster.add_execution(name, Status.RUNNING).id,))
    found = admin("GET", "/v1/stats/health").json
    assert (found.pop("groups"), found.pop("ungrouped")) == ([], found["urgent"])
    assert [one["name"] for one in found.pop("urgent")] == ["z-failed", *(f"nowhere{n}" for n in range(URGENT_MAX - 1))]
    # A job that is running after a success counts as OK.
    others = {"failed": 1, "unrunnable": URGENT_MAX, "running": 1}
    counts = {"total": 14, "ok": 2, "others": others, "needs_attention": 1, "warnings": 11}
    assert found == counts | {"ok_with_warning": 0, "warning_exit_codes": []}


def test_cluster_without_jobs_has_no_next_run(admin: Client) -> None:
    assert admin("GET", "/v1/stats").json["next"] is None


def test_local_midnight_is_correct_on_the_day_clocks_go_forward(monkeypatch: pytest.MonkeyPatch) -> None:
    """In Berlin, the clocks went forward at 02:00 on that day, so noon is 11 hours after midnight."""
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    noon_us = 1_774_778_400 * SECOND_US  # 2026-03-29T12:00+02:00
    assert noon_us - midnight_us(noon_us) == 11 * HOUR_US


def test_stats_include_daily_counts_in_the_format_of_dkron(admin: Client, cluster: FakeCluster) -> None:
    """`/v1/stats` counts the successful and failed executions of each day, in UTC and oldest first."""
    cluster.wall_us = NOW_US + 12 * HOUR_US
    cluster.add_job("a")
    ended = {-49: Status.FAILED, -48: Status.FAILED, -47: Status.TIMEOUT, -25: Status.SUCCESS, 0: Status.SUCCESS}
    # A failure counts even if the job has succeeded since.
    for hour, status in ended.items():
        at_us = NOW_US + hour * HOUR_US
        cluster.add_execution("a", status, scheduled_wall_us=at_us, finished_wall_us=at_us + SECOND_US)
    # Source: ExecutionStat in dkron/execution_stats.go and GetExecutionStats in dkron/store.go of dkron-io/dkron.
    assert admin("GET", "/v1/stats?days=3").json["stats"] == [
        {"date": "2029-12-30T00:00:00Z", "success_count": 1, "failed_count": 2},
        {"date": "2029-12-31T00:00:00Z", "success_count": 0, "failed_count": 0},
        {"date": "2030-01-01T00:00:00Z", "success_count": 1, "failed_count": 0},
    ]
    assert len(admin("GET", "/v1/stats").json["stats"]) == 30


@pytest.mark.parametrize("days", ["0", "-1", "91", "week"])
def test_invalid_number_of_stats_days_is_rejected(admin: Client, days: str) -> None:
    response = admin("GET", f"/v1/stats?days={days}")
    assert (response.status, response.error["field"]) == (400, "days")
