"""A request with a used `Idempotency-Key` and another body reports what the first request did."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.integration.agent.real_agent import RealAgent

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
