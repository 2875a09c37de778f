"""An agent that is not a replica knows no tokens, so the leader authenticates its requests, and none may bypass that
check."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator

import msgspec
import pytest

from meshcron.api.routes import make_app
from meshcron.api.server import serve
from meshcron.domain.model import Execution
from meshcron.service.forwarder import VIA_HEADER, ForwardedResponse
from meshcron.service.sources import OutputChunk
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NODE_ID, SECRETS, FakeCluster
from tests.unit.api.bad_input import head, parse_response
from tests.unit.api.conftest import SETTINGS

JOB = b'{"name": "a", "schedule": "@daily", "command": "x"}'


class Leader:
    """A fake forwarder that simulates the leader, which knows the tokens."""

    def __init__(self) -> None:
        self.leads_here = False
        self.holds_log_here = False
        self.steps_down = False
        """If set, the leader steps down during the request, and this agent becomes the leader."""
        self.asked: list[tuple[str, str, str]] = []

    def can_authenticate(self) -> bool:
        return self.holds_log_here

    def is_own_token(self, secret: str) -> bool:
        return secret == "its-own-token"

    def is_stale(self) -> bool:
        return False

    async def catch_up(self) -> None:
        raise NotImplementedError

    def where(self) -> str:
        return "" if self.leads_here else "node-2"

    async def ask(
        self, to: str, method: str, uri: str, headers: dict[str, str], body: bytes
    ) -> ForwardedResponse | None:
        known = headers.get("Authorization") == f"Bearer {SECRETS['local']}"
        self.asked.append((to, method, uri))
        if self.steps_down:
            return None
        return ForwardedResponse(200 if known else 401, {}, b"{}")

    def ran_here(self, execution: Execution) -> bool:
        return True

    async def output(self, execution: Execution, offset: int, most: int) -> OutputChunk:
        raise NotImplementedError


@pytest.fixture
def check_responses_against_openapi() -> None:
    """Disable the OpenAPI check, because the fake leader's responses are not real API responses."""


@pytest.fixture
def leader() -> Leader:
    return Leader()


@pytest.fixture
def port(loop: asyncio.AbstractEventLoop, cluster: FakeCluster, leader: Leader) -> Iterator[int]:
    """The port of an agent that is not a replica."""

    async def listen() -> object:
        app = make_app(
            cluster.service(),
            msgspec.structs.replace(SETTINGS, passing_secret="ours"),
            wall_clock_us=lambda: cluster.wall_us,
            monotonic=lambda: cluster.monotonic_seconds,
            forwarder=leader,
        )
        return serve(app, "127.0.0.1", 0)

    server = asyncio.run_coroutine_threadsafe(listen(), loop).result(10)
    yield server.port  # type: ignore[attr-defined]

    async def close() -> None:
        server.stop()  # type: ignore[attr-defined]
        await server.close_all_connections()  # type: ignore[attr-defined]

    asyncio.run_coroutine_threadsafe(close(), loop).result(10)


@pytest.mark.parametrize("path", ["/v1/", "/metrics", "/v1/isleader"])
def test_an_agent_without_the_log_asks_the_leader_to_check_the_token_of_a_status_request(
    path: str, port: int, leader: Leader
) -> None:
    """An agent that does not store the log cannot check tokens itself. It returns its status if the leader accepts the
    token, and 401 otherwise."""
    assert Client(port, SECRETS["local"])("GET", path).status == 200
    verified_with = "/v1/members" if path == "/v1/" else "/v1/leader"  # only the first admits user tokens
    assert leader.asked == [("node-2", "GET", verified_with)]
    assert Client(port, "wrong")("GET", path).status == 401
    assert Client(port)("GET", path).status == 401


@pytest.mark.parametrize("is_replica", [True, False])
def test_a_request_to_leave_the_cluster_identifies_the_agent_by_node_id_and_not_by_name(
    is_replica: bool, port: int, leader: Leader
) -> None:
    """An agent asks the leader to remove it from the cluster. A new member may have taken the agent's name, and a
    request by name would remove that member by mistake."""
    # If the agent is not a replica, the leader checks the caller's token.
    leader.holds_log_here = is_replica
    Client(port, SECRETS["admin"] if is_replica else "only the leader knows it")("POST", "/v1/leave")
    assert leader.asked[-1] == ("node-2", "DELETE", f"/v1/members/{NODE_ID}")


def test_a_request_whose_token_was_never_checked_is_refused_when_the_agent_becomes_the_leader(
    port: int, leader: Leader, cluster: FakeCluster
) -> None:
    """A request's headers arrive at an agent that cannot check tokens, because it does not store the log. The agent
    becomes the leader before the body is complete. It returns 503 instead of performing the unauthenticated request."""
    with socket.create_connection(("127.0.0.1", port), timeout=20) as caller:
        caller.sendall(head("POST", "/v1/jobs", f"Content-Length: {len(JOB)}") + JOB[:10])
        assert Client(port, SECRETS["local"])("GET", "/metrics").status == 200  # the headers have been read
        leader.leads_here = leader.holds_log_here = True
        caller.sendall(JOB[10:])
        assert parse_response(caller.recv(65536)).status == 503
    assert cluster.commands == []


def test_a_worker_returns_503_for_an_api_request_that_was_already_forwarded_once(
    port: int, cluster: FakeCluster
) -> None:
    """A worker does not store the replicated log, which holds the API tokens, so it normally forwards requests to the
    leader. Forwarding a request that came from another agent could cause an endless loop."""
    for method, path in (("POST", "/v1/jobs"), ("GET", "/v1/jobs"), ("GET", "/metrics")):
        headers = {VIA_HEADER: "ours node-3"}
        body = {"name": "a", "schedule": "@daily", "command": "x"} if method == "POST" else None
        assert Client(port, SECRETS["admin"])(method, path, body, headers).status == 503
    assert cluster.commands == []


@pytest.mark.parametrize(("method", "path"), [("POST", "/v1/jobs"), ("POST", "/v1/leave")])
def test_a_replica_that_becomes_the_leader_while_forwarding_a_write_performs_it_itself(
    method: str, path: str, port: int, leader: Leader, cluster: FakeCluster
) -> None:
    """A replica checks the caller's token before it forwards a write. So when it becomes the leader, it can safely
    perform that write."""
    leader.steps_down = leader.holds_log_here = True
    body = {"name": "a", "schedule": "@daily", "command": "x"} if path == "/v1/jobs" else None
    assert Client(port, SECRETS["admin"])(method, path, body).status in {201, 202}
    assert len(leader.asked) == len(cluster.commands) == 1


@pytest.mark.parametrize(
    ("headers", "status", "code"), [({"Idempotency-Key": "1"}, 503, "outcome_unknown"), ({}, 404, "unknown_job")]
)
def test_a_replica_that_becomes_the_leader_cannot_refuse_a_write_that_may_still_reach_the_former_leader(
    headers: dict[str, str], status: int, code: str, port: int, leader: Leader
) -> None:
    """Only a write with a key is retried after it was sent."""
    leader.steps_down = leader.holds_log_here = True
    response = Client(port, SECRETS["admin"])("DELETE", "/v1/jobs/absent", None, headers)
    assert (response.status, response.json["error"]["code"]) == (status, code)


@pytest.mark.parametrize(
    ("method", "path", "code"),
    [
        ("GET", "/v1/jobs", "no_leader"),
        ("GET", "/metrics", "no_leader"),
        ("POST", "/v1/jobs", "outcome_unknown"),
        ("POST", "/v1/leave", "outcome_unknown"),
    ],
)
def test_an_agent_without_the_log_returns_503_if_the_leader_steps_down_during_a_request(
    method: str, path: str, code: str, port: int, leader: Leader, cluster: FakeCluster
) -> None:
    """An agent that does not store the log cannot check tokens, so it forwards requests to the leader. If the leader
    steps down, the request is still unauthenticated, and the agent must not perform it."""
    leader.steps_down = True
    response = Client(port, SECRETS["admin"])(method, path, {} if method == "POST" else None)
    assert (response.status, response.error["code"]) == (503, code)
    assert cluster.commands == []


def test_the_diagnosis_endpoint_accepts_the_local_token_without_asking_the_leader(port: int, leader: Leader) -> None:
    """`meshcron doctor` calls this endpoint with the agent's own token. It must work on a machine that cannot reach the
    leader."""
    assert (Client(port, "its-own-token")("GET", "/v1/diagnosis").status, leader.asked) == (200, [])
    assert Client(port, "its-own-token")("GET", "/v1/").status == 401
    assert [Client(port, token)("GET", "/v1/diagnosis").status for token in ("wrong", None)] == [401, 401]


@pytest.mark.parametrize(("method", "path"), [("GET", "jobs"), ("POST", "pause"), ("POST", "unpause")])
def test_the_endpoints_for_local_jobs_accept_only_the_token_of_the_agent_itself(
    method: str, path: str, port: int, leader: Leader, cluster: FakeCluster
) -> None:
    """The endpoints under `/v1/local/` refuse all other tokens, and requests that another agent forwards. The agent
    does not ask the leader to check a token, because the leader would accept a token of any role."""
    path = f"/v1/local/{path}"
    assert [Client(port, token)(method, path).status for token in (SECRETS["local"], "wrong", None)] == [401] * 3
    assert Client(port, "its-own-token")(method, path, None, {VIA_HEADER: "ours node-3"}).status == 503
    assert cluster.commands == []
    assert (Client(port, "its-own-token")(method, path).status, leader.asked) == (200, [])
