"""`GET /v1/events` over HTTP: who may follow, and how a stream begins and ends."""

from __future__ import annotations

import asyncio
import http.client
import socket
import time
from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from meshcron.api.access.settings import ApiSettings
from meshcron.api.base.changes import TURN_SECONDS, Changes
from meshcron.api.cluster.events import BEGIN, UNSENT_BYTES_MAX
from meshcron.api.routes import make_app
from meshcron.api.server import ApiServer, close_server, serve
from meshcron.service.forwarder import VIA_HEADER
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster
from tests.unit.api.conftest import SETTINGS, Serve
from tests.unit.virtual_time import AdvanceableLoop

HEADERS = {"Authorization": f"Bearer {SECRETS['viewer']}"}


@pytest.fixture
def server(loop: asyncio.AbstractEventLoop, cluster: FakeCluster, settings: ApiSettings) -> Iterator[ApiServer]:
    """An agent's HTTP server, stopped as an agent stops it."""

    async def begin() -> ApiServer:
        wall, seconds = (lambda: cluster.wall_us), (lambda: cluster.monotonic_seconds)
        return serve(make_app(cluster.service(), settings, wall_clock_us=wall, monotonic=seconds), "127.0.0.1", 0)

    running = asyncio.run_coroutine_threadsafe(begin(), loop).result(10)
    yield running
    asyncio.run_coroutine_threadsafe(close_server(running), loop).result(10)


@pytest.fixture
def port(server: ApiServer) -> int:
    return server.port


@pytest.fixture
def changes(server: ApiServer) -> Changes:
    return server.api.context.changes


def follow(port: int) -> http.client.HTTPResponse:
    """A stream that has begun."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
    connection.request("GET", "/v1/events", headers=HEADERS)
    answer = connection.getresponse()
    assert answer.status == 200
    assert answer.headers["Content-Type"] == "text/event-stream"
    assert answer.read(len(BEGIN)) == BEGIN
    return answer


def test_a_change_is_heard(port: int, cluster: FakeCluster, loop: AdvanceableLoop) -> None:
    """Within a second or so, without being asked for."""
    stream = follow(port)
    cluster.leader = "agent2"
    loop.advance(TURN_SECONDS)
    assert stream.readline() == b"event: leader\n"
    assert stream.readline() == b'data: {"name":"agent2","id":"node-2"}\n'
    stream.close()


def test_who_may(port: int, admin: Client, stranger: Client) -> None:
    """Whoever may look at jobs."""
    assert stranger("GET", "/v1/events").status == 401
    assert Client(port, SECRETS["local"])("GET", "/v1/events").status == 403
    assert admin("HEAD", "/v1/events").body == b""
    assert admin("POST", "/v1/events").status == 405


def test_a_worker_learns_why_it_may_not(port: int) -> None:
    """Its user has given no token, and cannot list the tokens either."""
    assert b"use another machine, or set MESHCRON_TOKEN" in Client(port, SECRETS["local"])("GET", "/v1/events").body


def test_too_many(port: int, admin: Client, changes: Changes) -> None:
    """One more gets an error that says what to do, and a place once another one has left."""
    changes.clients_max = 1
    stream = follow(port)
    answer = admin("GET", "/v1/events")
    assert (answer.status, answer.error["code"]) == (503, "no_events")
    assert answer.error["message"] == "1 clients are already subscribed to the events of this agent"
    assert "connect to another agent" in answer.error["hint"]
    stream.close()
    deadline = time.monotonic() + 10
    while admin("HEAD", "/v1/events").status != 200 or changes.count:
        assert time.monotonic() < deadline
    follow(port).close()


def test_the_end_of_the_agent(loop: asyncio.AbstractEventLoop, server: ApiServer) -> None:
    """A proper end, not a broken connection: read() would raise IncompleteRead."""
    stream = follow(server.port)
    asyncio.run_coroutine_threadsafe(close_server(server), loop).result(10)
    assert stream.read() == b""


def test_who_does_not_read_is_dropped(loop: asyncio.AbstractEventLoop, port: int, changes: Changes) -> None:
    """The kernel holds some megabytes for him, we hold little."""
    with socket.socket() as lazy:
        lazy.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        lazy.connect(("127.0.0.1", port))
        lazy.sendall(f"GET /v1/events HTTP/1.1\r\nHost: localhost\r\n{_lines(HEADERS)}\r\n".encode())
        assert lazy.recv(12) == b"HTTP/1.1 200"
        for _ in range(1000):
            asyncio.run_coroutine_threadsafe(_tell(changes, b":" * UNSENT_BYTES_MAX), loop).result(10)
            if not changes.count:
                return
    raise AssertionError("he is still told")


def _lines(headers: dict[str, str]) -> str:
    return "".join(f"{name}: {value}\r\n" for name, value in headers.items())


async def _tell(changes: Changes, data: bytes) -> None:
    changes.publish(data)
    await asyncio.sleep(0)


def test_passed_on(start: Serve) -> None:
    """An agent that holds no log lets this one answer. Its call waits for a whole answer, and there is none."""
    admin = Client(start(replace(SETTINGS, passing_secret="ours")), SECRETS["admin"])
    answer = admin("GET", "/v1/events", headers={VIA_HEADER: "ours node-2"})
    assert (answer.status, answer.error["code"]) == (503, "no_events")
    assert answer.error["message"] == "the agent that you contacted is not a replica, so it cannot stream events"
    assert answer.error["hint"] == "connect to agent1"
