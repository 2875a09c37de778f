"""`POST /v1/jobs/NAME/seen` acknowledges the last failure of a job."""

from __future__ import annotations

import pytest

from meshcron.domain.acknowledgment import SEEN
from meshcron.domain.model import Status
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster


def fail(cluster: FakeCluster, name: str = "backup") -> str:
    """Add a failed run of the job, and return its id."""
    return cluster.add_execution(name, Status.FAILED).run_id


@pytest.fixture(autouse=True)
def failed(cluster: FakeCluster) -> str:
    """Add a job whose last run failed, and return the id of that run."""
    cluster.add_job("backup", metadata={"ticket": "7"})
    return fail(cluster)


def needing_attention(admin: Client) -> int:
    """Return the number of jobs with an unacknowledged failure."""
    count: int = admin("GET", "/v1/stats").json["jobs"]["failed"]
    return count


def test_acknowledgement_lasts_until_the_job_fails_again(
    admin: Client, cluster: FakeCluster, port: int, failed: str
) -> None:
    """An operator acknowledges the failure. The job shows who did so, and no longer needs attention."""
    assert needing_attention(admin) == 1
    response = Client(port, SECRETS["operator"])("POST", "/v1/jobs/backup/seen", {"run_id": failed})
    assert response.status == 200
    seen = admin("GET", "/v1/jobs/backup").json["seen"]
    assert seen == response.json["seen"]
    assert seen == {"run_id": failed, "by": "operator@127.0.0.1", "at": "2030-01-01T00:00:00Z"}
    assert needing_attention(admin) == 0
    fail(cluster)
    assert "seen" not in admin("GET", "/v1/jobs/backup").json
    assert needing_attention(admin) == 1


def test_acknowledging_an_outdated_failure_gets_409(admin: Client, cluster: FakeCluster, failed: str) -> None:
    """The error names the newer failed run, which the user has not seen yet."""
    newer = fail(cluster)
    response = admin("POST", "/v1/jobs/backup/seen", {"run_id": failed})
    assert (response.status, response.error["field"], response.error["hint"]) == (
        409,
        "run_id",
        f"check the run {newer} first",
    )
    assert admin("POST", "/v1/jobs/backup/seen").json["seen"]["run_id"] == newer


def test_acknowledging_a_job_without_a_failure_gets_409(admin: Client, cluster: FakeCluster) -> None:
    cluster.add_execution("backup")
    assert admin("POST", "/v1/jobs/backup/seen").status == 409
    assert admin("POST", "/v1/jobs/none/seen").status == 404


def test_acknowledgement_is_hidden_from_metadata_and_survives_edits(admin: Client, cluster: FakeCluster) -> None:
    """The acknowledgement is stored in the job's metadata, where agents of every version preserve it. Clients can
    neither see nor forge that key."""
    admin("POST", "/v1/jobs/backup/seen")
    shown = admin("GET", "/v1/jobs/backup").json
    assert shown["metadata"] == {"ticket": "7"}
    edits = (
        ("PUT", {"schedule": "@daily", "command": "other"}, {}),
        ("PATCH", {"metadata": {"ticket": "8"}}, {"ticket": "8"}),
        ("PATCH", {"metadata": None}, {}),
        ("PUT", shown, {"ticket": "7"}),
        ("PATCH", {"metadata": {SEEN: "forged"}}, {"ticket": "7"}),
    )
    for method, body, metadata in edits:
        response = admin(method, "/v1/jobs/backup", body)
        assert response.json["metadata"] == metadata
        assert response.json["seen"] == shown["seen"]
        assert SEEN in (cluster.views["backup"].job.metadata or {})


def test_malformed_acknowledgement_is_ignored(admin: Client, cluster: FakeCluster) -> None:
    """Old versions let users store any value under the metadata key of the acknowledgement."""
    cluster.add_job("backup", metadata={SEEN: "{}"})
    assert "seen" not in admin("GET", "/v1/jobs/backup").json
    assert needing_attention(admin) == 1


def test_the_state_filter_lists_failed_jobs_that_are_acknowledged_or_disabled(
    admin: Client, cluster: FakeCluster, failed: str
) -> None:
    """The manual names this filter for scripts that need every job whose last run failed."""
    cluster.add_job("off", disabled=True)
    fail(cluster, "off")
    assert admin("POST", "/v1/jobs/backup/seen", {"run_id": failed}).status == 200
    assert [job["name"] for job in admin("GET", "/v1/jobs?state=failed").json] == ["backup", "off"]
    assert admin("GET", "/v1/jobs?health=failed").json == []
