"""`last_run`: the outcome of a job's latest run across all its machines."""

from __future__ import annotations

from unittest.mock import AsyncMock

import msgspec
import pytest

from meshcron.domain.commands import JobResponse
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Execution, Status
from meshcron.service.last_run import LastRun, summary
from meshcron.service.service import Service
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, FakeCluster
from tests.unit.api.samples import run


def test_the_last_run_of_a_job_counts_as_failed_if_one_of_its_three_machines_failed(
    admin: Client, cluster: FakeCluster
) -> None:
    """A run fails on one machine, and succeeds on two others. The `last_run` field and the `state` filter show a
    failure until a later run succeeds on all its machines."""
    cluster.add_job("bk")
    cluster.add_job("well")
    run(cluster, "well", "r0", one=Status.SUCCESS)
    run(cluster, "bk", "r1", one=Status.FAILED, two=Status.SUCCESS, six=Status.SUCCESS)
    shown = admin("GET", "/v1/jobs/bk").json
    # The `status` field follows the executions that ended last.
    assert shown["status"] == "success"
    assert shown["last_run"] == {"status": "failed", "agents": ["one"], "others": 2}
    assert [job["last_run"]["status"] for job in admin("GET", "/v1/jobs").json] == ["failed", "success"]
    assert [job["name"] for job in admin("GET", "/v1/jobs?state=failed").json] == ["bk"]
    assert [job["name"] for job in admin("GET", "/v1/jobs?state=success").json] == ["well"]
    assert admin("GET", "/v1/jobs?status=failed").json == []
    run(cluster, "bk", "r2", one=Status.SUCCESS, two=Status.SUCCESS)
    assert admin("GET", "/v1/jobs/bk").json["last_run"]["status"] == "success"
    assert admin("GET", "/v1/jobs?state=nonsense").status == 400


def test_a_job_keeps_the_failure_of_a_machine_that_took_no_part_in_the_last_run(
    admin: Client, cluster: FakeCluster
) -> None:
    cluster.add_job("bk")
    run(cluster, "bk", "r1", one=Status.FAILED, two=Status.SUCCESS)
    assert admin("GET", "/v1/jobs/bk").json["health"]["status"] == "failed"
    run(cluster, "bk", "r2", two=Status.SUCCESS)
    assert admin("GET", "/v1/jobs/bk").json["health"]["status"] == "failed"


def test_the_last_run_still_counts_as_failed_after_it_is_pruned(admin: Client, cluster: FakeCluster) -> None:
    cluster.add_job("bk")
    run(cluster, "bk", "r1", one=Status.FAILED)
    cluster.rows.clear()
    job = admin("GET", "/v1/jobs/bk").json
    assert job["health"]["status"] == "failed"
    assert job["last_run"] == {"status": "failed", "agents": ["one"], "others": 0}


def test_the_last_run_field_of_a_job_ignores_a_run_that_is_still_in_progress(
    admin: Client, cluster: FakeCluster
) -> None:
    cluster.add_job("bk")
    run(cluster, "bk", "r1", one=Status.FAILED, two=Status.SUCCESS)
    run(cluster, "bk", "r2", one=Status.SUCCESS, two=Status.RUNNING)
    assert admin("GET", "/v1/jobs/bk").json["last_run"] == {"status": "failed", "agents": ["one"], "others": 1}


def test_the_last_run_of_a_job_is_read_from_disk_only_once(
    admin: Client, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Clients request the job list repeatedly, so the last run of a failed job is cached. For a job that has never
    failed, nothing is read at all."""
    for name in ("bk", "well"):
        cluster.add_job(name)
    run(cluster, "well", "r0", one=Status.SUCCESS)
    run(cluster, "bk", "r1", one=Status.FAILED, two=Status.SUCCESS)
    lookups: list[str] = []
    real = cluster.run_executions

    def watched(run_id: str) -> list[Execution]:
        lookups.append(run_id)
        return real(run_id)

    monkeypatch.setattr(cluster, "run_executions", watched)
    for _ in range(3):
        assert len(admin("GET", "/v1/jobs").json) == 2
    assert lookups == ["r1"]


def test_a_successful_retry_turns_a_failed_run_into_a_successful_last_run(cluster: FakeCluster) -> None:
    """A run fails on two machines. Its summary shows success if both retries succeed, even if one ran on another
    machine. If one retry is skipped, the summary still shows the failure."""
    cluster.add_job("bk")
    first = [
        cluster.add_execution("bk", Status.FAILED, agent="one", node_id="1"),
        cluster.add_execution("bk", Status.FAILED, agent="two", node_id="2"),
    ]
    again = cluster.add_execution("bk", Status.SUCCESS, agent="two", node_id="2", attempt=2)
    elsewhere = cluster.add_execution("bk", Status.SUCCESS, agent="six", node_id="3", attempt=2)
    given_up = cluster.add_execution("bk", Status.SKIPPED, agent="one", node_id="1", attempt=2)
    assert summary([*first, again, given_up]) == LastRun("failed", ("one",), 1)
    assert summary([*first, again, elsewhere]) == LastRun("success", ("six", "two"), 0)
    assert summary([]) == LastRun()


def test_the_next_field_of_a_job_shows_a_dispatched_tick_until_it_is_due(admin: Client, cluster: FakeCluster) -> None:
    """A tick is dispatched up to three seconds before it is due. During that time, the job's `next` field still shows
    that tick, and not the one after it."""
    view = cluster.add_job("soon")
    later = admin("GET", "/v1/jobs/soon").json["next"]
    cluster.views["soon"] = msgspec.structs.replace(view, open_runs=1)
    armed = cluster.add_execution("soon", Status.ARMED, scheduled_wall_us=NOW_US + SECOND_US, started_wall_us=0)
    assert admin("GET", "/v1/jobs/soon").json["next"] == "2030-01-01T00:00:01Z"
    cluster.wall_us += SECOND_US
    assert admin("GET", "/v1/jobs/soon").json["next"] == later  # its agent has died, and the tick stays armed
    cluster.end(armed.id)
    assert admin("GET", "/v1/jobs/soon").json["next"] == later


def test_replayed_write_response_does_not_show_a_later_run(
    admin: Client, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A repeated write returns the job as it was at the first write, even though the job has run since."""
    first = JobResponse(view=cluster.add_job("bk"))
    monkeypatch.setattr(Service, "put_job", AsyncMock(return_value=first))
    job = {"name": "bk", "schedule": "@daily", "command": "true"}
    response = admin("POST", "/v1/jobs", job)
    assert response.status == 201
    run(cluster, "bk", "r1", one=Status.FAILED)
    assert admin("POST", "/v1/jobs", job).json == {key: one for key, one in response.json.items() if key != "health"}


def test_the_response_omits_the_job_health_if_the_request_has_an_idempotency_key(admin: Client) -> None:
    job = {"name": "bk", "schedule": "@daily", "command": "true"}
    assert "health" in admin("POST", "/v1/jobs", job).json
    assert "health" not in admin("POST", "/v1/jobs", job, {"Idempotency-Key": "k"}).json
