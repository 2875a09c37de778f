"""The result of a run, and waiting for it on an agent that is not the leader."""

from __future__ import annotations

import json
from typing import Any

import pytest

from meshcron.domain.commands import JobResponse
from meshcron.domain.model import AWAITS_AGENT, Status
from meshcron.domain.reasons import NOT_NEEDED
from meshcron.domain.run_marks import BACKFILL
from meshcron.errors import NoLeader
from meshcron.service.forwarder import ForwardedResponse
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster
from tests.unit.api.conftest import SETTINGS, Serve
from tests.unit.api.test_unjudged import Leader

FAILED = (Status.FAILED, {"exit_code": 3})
SUCCEEDED_ELSEWHERE = (Status.SUCCESS, {"agent": "agent2"})
OFFLINE = (Status.SKIPPED, {"reason": "agent down"})


@pytest.mark.parametrize(
    ("executions", "status", "code"),
    [
        ([FAILED, (Status.SUCCESS, {"agent": "agent2"})], "failed", 3),
        ([FAILED, (Status.SUCCESS, {"attempt": 2})], "success", 0),
        ([(Status.TIMEOUT, {})], "timeout", 124),
        ([FAILED, (Status.TIMEOUT, {"agent": "agent2"}), (Status.KILLED, {"agent": "agent3"})], "failed", 3),
        ([(Status.KILLED, {}), (Status.TIMEOUT, {"agent": "agent2"})], "timeout", 124),
        ([FAILED, (Status.SKIPPED, {"attempt": 2})], "failed", 3),
        ([SUCCEEDED_ELSEWHERE, (Status.SKIPPED, {"run_failed": True, "exit_code": None})], "skipped", 1),
        ([SUCCEEDED_ELSEWHERE, (Status.SKIPPED, {"reason": "paused"})], "success", 0),
        ([SUCCEEDED_ELSEWHERE, (Status.ARMED, {"reason": AWAITS_AGENT})], "success", 0),
        ([FAILED, (Status.ARMED, {"agent": "agent2", "reason": AWAITS_AGENT, "run_failed": True})], "failed", 3),
        ([(Status.SKIPPED, {"reason": NOT_NEEDED})], "skipped", 0),
    ],
)
def test_the_result_covers_all_machines_and_retries(
    viewer: Client, cluster: FakeCluster, executions: list[Any], status: str, code: int
) -> None:
    cluster.add_job("a")
    for outcome, fields in executions:
        cluster.add_execution("a", outcome, run_id="r", **fields)
    response = viewer("GET", "/v1/runs/r/result")
    assert response.json == {"over": True, "status": status, "exit_code": code}
    assert (response.headers["X-Meshcron-Over"], response.headers["X-Meshcron-Exit-Code"]) == ("true", str(code))


def test_a_run_is_not_over_while_a_server_has_yet_to_catch_up(viewer: Client, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    cluster.add_execution("a", run_id="r")
    cluster.add_execution("a", Status.ARMED, run_id="r", agent="agent2", reason=AWAITS_AGENT, run_failed=True)
    assert viewer("GET", "/v1/runs/r/result").json == {"over": False, "status": "running", "exit_code": None}


def status_after_wait(
    client: Client, cluster: FakeCluster, executions: list[Any], later: Status | None = None, suffix: str = ""
) -> str:
    """Runs the job `a`, which ends with these executions. `later` is the status of another run of the job."""
    run_id = f"{cluster.views['a'].uid}-m5{suffix}"

    async def run(_command: object, _key: str) -> JobResponse:
        for outcome, fields in executions:
            cluster.add_execution("a", outcome, run_id=run_id, **fields)
        if later:
            cluster.add_execution("a", later)
        return JobResponse(cluster.views["a"], run_id=run_id)

    cluster.propose = run  # type: ignore[method-assign]
    response = client("POST", "/v1/jobs/a?wait=50")
    assert response.headers["X-Meshcron-Over"] == "true"
    return str(response.json["status"])


@pytest.mark.parametrize(
    ("executions", "status"),
    [
        ([FAILED, SUCCEEDED_ELSEWHERE], "failed"),
        ([(Status.KILLED, {}), (Status.TIMEOUT, {"agent": "agent3"}), SUCCEEDED_ELSEWHERE], "timeout"),
        ([FAILED, (Status.SUCCESS, {"attempt": 2})], "success"),
        ([FAILED, SUCCEEDED_ELSEWHERE, (Status.SKIPPED, {"attempt": 2})], "failed"),
        ([OFFLINE, SUCCEEDED_ELSEWHERE], "skipped"),
        ([OFFLINE], "skipped"),
    ],
)
@pytest.mark.parametrize("later", [None, Status.SUCCESS, Status.RUNNING])
def test_a_request_that_waits_gets_the_worst_result_of_its_own_run(
    admin: Client, cluster: FakeCluster, executions: list[Any], status: str, later: Status | None
) -> None:
    cluster.add_job("a")
    assert status_after_wait(admin, cluster, executions, later) == status


@pytest.mark.parametrize(
    ("first", "status"),
    [(OFFLINE, "skipped"), ((Status.SKIPPED, {"reason": NOT_NEEDED}), "success"), (FAILED, "failed")],
)
def test_a_job_with_conditions_must_run_on_each_machine_that_needs_it(
    admin: Client, cluster: FakeCluster, first: Any, status: str
) -> None:
    cluster.add_job("a", only_if="test -e /mnt/backup")
    assert status_after_wait(admin, cluster, [first, SUCCEEDED_ELSEWHERE]) == status


def test_a_backfill_that_misses_a_machine_is_no_success(admin: Client, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    assert status_after_wait(admin, cluster, [OFFLINE, SUCCEEDED_ELSEWHERE], suffix=BACKFILL) == "skipped"


def test_a_run_without_executions_has_no_exit_code(viewer: Client, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    assert viewer("GET", "/v1/runs/r/result").error["code"] == "unknown_execution"
    cluster.add_waiting("a", "r", "queued")
    response = viewer("GET", "/v1/runs/r/result")
    assert response.json == {"over": False, "status": "running", "exit_code": None}
    assert "X-Meshcron-Exit-Code" not in response.headers


class ScriptedLeader(Leader):
    """Gives these responses in order. It is unreachable for each None."""

    def __init__(self, *responses: ForwardedResponse | None) -> None:
        super().__init__()
        self.responses = list(responses)

    async def ask(self, to: str, method: str, uri: str, headers: dict[str, str], body: bytes) -> ForwardedResponse:
        self.asked.append((to, method, uri))
        if (response := self.responses.pop(0)) is None:
            raise NoLeader("no leader at the moment")
        return response


def ok(value: object, headers: dict[str, str]) -> ForwardedResponse:
    return ForwardedResponse(200, headers, json.dumps(value).encode())


def unknown_run(outcome: str = "") -> ForwardedResponse:
    """The leader's error. It has an outcome if a success has deleted the job."""
    error = {"code": "unknown_execution"} | ({"outcome": outcome} if outcome else {})
    return ForwardedResponse(404, {}, json.dumps({"error": error}).encode())


def test_a_lagging_follower_does_not_report_a_run_as_unknown(start: Serve) -> None:
    """For an ephemeral job, a client would take 404 for a success."""
    leader = ScriptedLeader(ok({"over": False, "status": "running", "exit_code": None}, {}), None, unknown_run())
    leader.holds_log_here = True
    client = Client(start(SETTINGS, leader), SECRETS["viewer"])
    assert [client("GET", "/v1/runs/r/result").status for _ in range(3)] == [200, 503, 404]


def test_a_worker_that_has_started_a_run_waits_through_an_election(
    start: Serve, admin: Client, cluster: FakeCluster
) -> None:
    """The leader is also unreachable when the worker reads the job, so the status is that of the run."""
    cluster.add_job("a")
    cluster.add_execution("a", Status.FAILED, run_id="r")
    started = ok(admin("GET", "/v1/jobs/a").json | {"status": "success"}, {"X-Meshcron-Run": "r"})
    leader = ScriptedLeader(started, None, ok(admin("GET", "/v1/runs/r/result").json, {}), None)
    response = Client(start(SETTINGS, leader), SECRETS["admin"])("POST", "/v1/jobs/a?wait=50&pretty=1")
    assert (response.json["status"], response.headers["X-Meshcron-Over"]) == ("failed", "true")
    assert [uri for _, method, uri in leader.asked if method == "POST"] == ["/v1/jobs/a?pretty=1"]


@pytest.mark.parametrize(
    ("outcome", "ephemeral", "status"),
    [("success", False, "success"), ("unknown", True, "")],
)
def test_a_deleted_job_has_succeeded_only_if_the_leader_says_so(
    start: Serve, admin: Client, cluster: FakeCluster, outcome: str, ephemeral: bool, status: str
) -> None:
    cluster.add_job("a", ephemeral=ephemeral)
    started = ok(admin("GET", "/v1/jobs/a").json | {"status": "failed"}, {"X-Meshcron-Run": "r"})
    client = Client(start(SETTINGS, ScriptedLeader(started, unknown_run(outcome))), SECRETS["admin"])
    assert client("POST", "/v1/jobs/a?wait=50").json["status"] == status


def test_the_job_has_its_health_after_the_wait_even_if_it_had_none_at_the_start(
    start: Serve, admin: Client, cluster: FakeCluster
) -> None:
    """The leader omits `health` if another run of the job ends while it starts this one."""
    cluster.add_job("a")
    cluster.add_execution("a", run_id="r")
    job = admin("GET", "/v1/jobs/a").json
    leader = ScriptedLeader(
        ok({key: value for key, value in job.items() if key != "health"}, {"X-Meshcron-Run": "r"}),
        ok(admin("GET", "/v1/runs/r/result").json, {}),
        ok(admin("GET", "/v1/runs/r").json, {}),
        ok(job, {"Etag": '"1"'}),
    )
    response = Client(start(SETTINGS, leader), SECRETS["admin"])("POST", "/v1/jobs/a?wait=50")
    assert response.json.get("health") == job["health"]
