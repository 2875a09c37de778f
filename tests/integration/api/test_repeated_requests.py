"""A request with a used `Idempotency-Key` reports what the first request did, even if its body or its job differs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.integration.agent.real_agent import RealAgent, wait_for

FIRST, SECOND = "2020-01-01T00:00:00Z", "2020-01-02T00:00:00Z"


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealAgent]:
    agent = RealAgent(tmp_path_factory.mktemp("repeated") / "data")
    agent.start()
    yield agent
    agent.stop()


def send(real: RealAgent, method: str, path: str, body: object) -> Any:
    response = real.client(method, path, body, headers={"Idempotency-Key": "used"})
    assert response.status in {200, 201}, response
    return response.json


def test_a_finished_run_keeps_its_time_and_a_deleted_one_has_none(real: RealAgent) -> None:
    real.add("report")
    path = "/v1/jobs/report/run-as-of"
    assert [send(real, "POST", f"{path}?wait=20", {"time": one})["as_of"] for one in (FIRST, SECOND)] == [FIRST] * 2
    assert [one["as_of"] for one in real.executions("report")] == [FIRST]
    real.call("DELETE", "/v1/executions/report")
    assert "as_of" not in send(real, "POST", path, {"time": SECOND})


@pytest.mark.parametrize(
    ("name", "fields"), [("running", {}), ("skipped", {"tags": {"role": "none"}}), ("queued", {"concurrency": "queue"})]
)
def test_a_running_skipped_or_queued_run_keeps_its_time(real: RealAgent, name: str, fields: dict[str, Any]) -> None:
    real.add(name, "sleep 60", **fields)
    path = f"/v1/jobs/{name}"
    real.call("POST", path)
    try:
        jobs = [send(real, "POST", f"{path}/run-as-of", {"time": one}) for one in (FIRST, SECOND)]
        assert [job["as_of"] for job in jobs] == [FIRST] * 2
    finally:
        for run in reversed(real.call("GET", f"{path}/runs")):
            real.call("POST", f"/v1/runs/{run['run_id']}/kill")


def test_a_receiver_keeps_its_address(real: RealAgent) -> None:
    bodies = [{"to": f"{user}@example.org", "every_job": False} for user in ("ann", "ben")]
    responses = [send(real, "PUT", "/v1/notify/ops", body) for body in bodies]
    assert responses == [real.call("GET", "/v1/notify/ops")] * 2


def test_the_last_backup_keeps_its_time(real: RealAgent) -> None:
    responses = [send(real, "PUT", "/v1/backup/last", {"taken_at": one}) for one in (FIRST, SECOND)]
    assert responses == [{"taken_at": FIRST}] * 2


WRITES = {
    "run": ("POST", "/v1/jobs/{name}/run", None, {"If-Match": "{etag}"}),
    "run-as-of": ("POST", "/v1/jobs/{name}/run-as-of", {"time": FIRST}, {}),
    "patch": ("PATCH", "/v1/jobs/{name}", {"retries": 1}, {}),
    "replace": ("PUT", "/v1/jobs/{name}", {"schedule": "@manually", "command": "true"}, {"If-Match": "*"}),
    "toggle": ("POST", "/v1/jobs/{name}/toggle", None, {}),
    "acknowledge": ("POST", "/v1/jobs/{name}/seen", None, {}),
}

CHANGES = {
    "edit": ("PATCH", "/v1/jobs/{name}", {"command": "echo edited"}),
    "rename": ("POST", "/v1/jobs/{name}/rename", {"new_name": "renamed-{name}"}),
    "delete": ("DELETE", "/v1/jobs/{name}", {}),
}


def change_job(real: RealAgent, name: str, change: str) -> None:
    method, path, body = CHANGES[change]
    real.call(method, path.format(name=name), {key: text.format(name=name) for key, text in body.items()} or None)


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("write", WRITES)
def test_a_write_gets_its_first_response_after_the_job_has_changed(real: RealAgent, write: str, change: str) -> None:
    name = f"{write}-{change}"
    real.add(name, "false")
    if write == "acknowledge":
        real.call("POST", f"/v1/jobs/{name}/run?wait=20")
        wait_for(lambda: real.call("GET", f"/v1/jobs/{name}")["error_count"], "the failure")
    method, path, body, conditions = WRITES[write]
    etag = real.client("GET", f"/v1/jobs/{name}").headers["ETag"]

    def outcome(key: str) -> tuple[int, str | None, str | None]:
        headers = {header: value.format(etag=etag) for header, value in conditions.items()}
        response = real.client(method, path.format(name=name), body, headers | {"Idempotency-Key": key})
        return response.status, response.headers["ETag"], response.headers["X-Meshcron-Run"]

    first = outcome("first")
    assert first[0] in {200, 201}
    change_job(real, name, change)
    assert outcome("first") == first
    if change != "edit":
        assert outcome("another")[0] in {404, 412}


def test_a_pause_succeeds_again_after_its_job_was_renamed(real: RealAgent) -> None:
    real.add("paused")
    send(real, "POST", "/v1/pause", {"jobs": ["paused"]})
    change_job(real, "paused", "rename")
    send(real, "POST", "/v1/pause", {"jobs": ["paused"]})
