"""`POST /v1/restore`: a saved list of jobs comes back whole, or nothing changes."""

from __future__ import annotations

import json

import pytest
from urllib3 import encode_multipart_formdata

from tests.unit.api.api_client import Client, Respond
from tests.unit.api.api_fake import FakeCluster

GOOD = {"name": "good", "schedule": "@daily", "command": "true"}


def restore(client: Client, file: object, part: str = "file") -> Respond:
    content = file if isinstance(file, bytes) else json.dumps(file).encode()
    body, media_type = encode_multipart_formdata({part: ("backup.json", content)})
    return client("POST", "/v1/restore", raw=body, headers={"Content-Type": media_type})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_saved_list_comes_back(admin: Client, cluster: FakeCluster, encoding: str) -> None:
    """One job was deleted since, and one was changed. A job that the file does not know stays."""
    cluster.add_job("a", env={"A": "ä"}, retries=2)
    cluster.add_job("b")
    saved = admin("GET", "/v1/jobs?pretty")
    admin("DELETE", "/v1/jobs/a")
    admin("PATCH", "/v1/jobs/b", {"command": "other"})
    newer = admin("POST", "/v1/jobs", GOOD).json
    answer = restore(admin, saved.body.decode().replace("\n", "\r\n").encode(encoding))
    assert (answer.status, json.loads(answer.json)) == (200, ["success create a", "success create b"])
    assert admin("GET", "/v1/jobs").json == [*saved.json, newer]


def test_a_file_of_dkron(admin: Client, cluster: FakeCluster) -> None:
    """The child stands before its parent. Only the command that asks for a shell gets one."""
    unset = {"executor": "shell", "tags": None, "last_error": None, "expires_at": None, "concurrency": ""}
    child = {"name": "a", "schedule": "", "parent_job": "b", "executor_config": {"command": "echo a; b"}}
    parent = {"name": "b", "schedule": "@daily", "executor_config": {"command": "true", "shell": "true"}}
    assert restore(admin, [unset | child, unset | parent]).status == 200
    assert [(name, view.job.shell) for name, view in cluster.views.items()] == [("b", True), ("a", False)]


def test_a_long_list_without_a_form(admin: Client, cluster: FakeCluster) -> None:
    """The file has more values than any other body may have."""
    shown = admin("POST", "/v1/jobs", GOOD).json
    assert admin("POST", "/v1/restore", [shown | {"name": f"job{n}"} for n in range(400)]).status == 200
    assert len(cluster.views) == 401


@pytest.mark.parametrize(
    ("wrong", "field"),
    [
        ({"retries": -1}, "retries"),
        ({"name": "good"}, "name"),
        ({"name": ["a"]}, "name"),
        ({"command": "\0"}, "command"),
        ({"parent_job": "nobody"}, "parent_jobs"),
        ({"secrets": ["UNKNOWN"]}, "secrets"),
        ({"skip": ["unknown"]}, "skip"),
        ({"notify": {"to": ["unknown"]}}, "notify.to"),
    ],
)
def test_one_wrong_job(admin: Client, cluster: FakeCluster, wrong: dict[str, object], field: str) -> None:
    """The good job before it is not stored either."""
    answer = restore(admin, [GOOD, GOOD | {"name": "wrong"} | wrong])
    assert (answer.status, answer.error["field"], cluster.views) == (400, f"file.1.{field}", {})


def test_a_circle(admin: Client, cluster: FakeCluster) -> None:
    """Two jobs wait for each other. The message names a job, since nobody counts to its place in a long file."""
    answer = restore(admin, [GOOD | {"parent_job": "other"}, GOOD | {"name": "other", "parent_job": "good"}])
    assert (answer.status, cluster.views) == (400, {})
    assert answer.error["message"].endswith("(job good)")


def test_a_paused_cluster(admin: Client, cluster: FakeCluster) -> None:
    """The cluster takes no new job, so the known job keeps its command, too."""
    before = cluster.add_job("good", command="before")
    admin("POST", "/v1/pause")
    answer = restore(admin, [GOOD, GOOD | {"name": "new"}])
    assert "paused" in answer.error["message"]
    assert cluster.views == {"good": before}


def test_what_is_not_a_list_of_jobs(admin: Client) -> None:
    """Each answer names the part that is wrong."""
    for file in (b"", b"{}", b"[{}", b"\xe4", b"[" * 100_000):
        assert restore(admin, file).error["field"] == "file"
    assert restore(admin, [7]).error["field"] == "file.0.body"
    assert restore(admin, [], part="backup").error["message"] == "file: is missing"
    assert restore(admin, [{}] * 1001).status == 413
    assert admin("POST", "/v1/restore", raw=b"--cut\r\nContent-Dis").error["field"] == "body"


def test_zero_values_of_go(admin: Client, cluster: FakeCluster) -> None:
    """The file can be restored twice, and an empty `shell` means no shell, as in Dkron."""
    config = {"command": "a; b", "shell": "", "env": ""}
    file = [{"name": "a", "schedule": "@daily", "command": "", "environment_variables": [], "executor_config": config}]
    for _ in range(2):
        assert restore(admin, file).status == 200
        assert (cluster.views["a"].job.command, cluster.views["a"].job.shell) == ("a; b", False)


def test_a_child_of_dkron_loses_its_schedule(admin: Client, cluster: FakeCluster) -> None:
    """Dkron never schedules a child. A child that meshcron saved has `parent_jobs`, and keeps its schedule."""
    child = GOOD | {"parent_job": "good"}
    restore(admin, [GOOD, child | {"name": "theirs"}, child | {"name": "ours", "parent_jobs": ["good"]}])
    assert [cluster.views[name].job.schedule for name in ("theirs", "ours")] == ["@manually", "@daily"]
