"""Somebody says that the last failure of a job can wait."""

from __future__ import annotations

import pytest

from meshcron.domain.model import Status
from meshcron.service.job_metadata import SEEN
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster


def fail(cluster: FakeCluster, name: str = "backup") -> str:
    """The next run fails. Returns its id."""
    one = cluster.add_execution(name, Status.FAILED)
    cluster.note_end(name, "failed", one.finished_wall_us)
    return one.run_id


@pytest.fixture(autouse=True)
def failed(cluster: FakeCluster) -> str:
    """A job whose last run failed; the id of that run."""
    cluster.add_job("backup", metadata={"ticket": "7"})
    return fail(cluster)


def needing_attention(admin: Client) -> int:
    """How many jobs need somebody."""
    count: int = admin("GET", "/v1/stats").json["jobs"]["failed"]
    return count


def test_until_it_fails_again(admin: Client, cluster: FakeCluster, port: int, failed: str) -> None:
    """An operator says so, and everybody sees who it was."""
    assert needing_attention(admin) == 1
    answer = Client(port, SECRETS["operator"])("POST", "/v1/jobs/backup/seen", {"run_id": failed})
    assert answer.status == 200
    seen = admin("GET", "/v1/jobs/backup").json["seen"]
    assert seen == answer.json["seen"]
    assert seen == {"run_id": failed, "by": "operator@127.0.0.1", "at": "2030-01-01T00:00:00Z"}
    assert needing_attention(admin) == 0
    fail(cluster)
    assert "seen" not in admin("GET", "/v1/jobs/backup").json
    assert needing_attention(admin) == 1


def test_another_failure_came_in_between(admin: Client, cluster: FakeCluster, failed: str) -> None:
    """Who looked at the older one hears of the newer one."""
    newer = fail(cluster)
    answer = admin("POST", "/v1/jobs/backup/seen", {"run_id": failed})
    assert (answer.status, answer.error["field"], answer.error["hint"]) == (
        409,
        "run_id",
        f"check the run {newer} first",
    )
    assert admin("POST", "/v1/jobs/backup/seen").json["seen"]["run_id"] == newer


def test_nothing_failed(admin: Client, cluster: FakeCluster) -> None:
    """There is no failure to acknowledge."""
    cluster.note_end("backup", "success", cluster.add_execution("backup").finished_wall_us)
    assert admin("POST", "/v1/jobs/backup/seen").status == 409
    assert admin("POST", "/v1/jobs/none/seen").status == 404


def test_who_edits_the_job_does_not_see_the_mark_and_keeps_it(admin: Client, cluster: FakeCluster) -> None:
    """It is in the metadata, where agents of every version keep it."""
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
        answer = admin(method, "/v1/jobs/backup", body)
        assert answer.json["metadata"] == metadata
        assert answer.json["seen"] == shown["seen"]
        assert SEEN in (cluster.views["backup"].job.metadata or {})


def test_a_mark_that_nobody_can_read(admin: Client, cluster: FakeCluster) -> None:
    """An older agent lets people write anything there."""
    cluster.add_job("backup", metadata={SEEN: "{}"})
    assert "seen" not in admin("GET", "/v1/jobs/backup").json
    assert needing_attention(admin) == 1
