"""The listening end: ports, limits of a connection, slow clients."""

from __future__ import annotations

import asyncio
import http.client
import inspect
import select
import socket
from contextlib import ExitStack
from typing import Any

import pytest
from tornado import http1connection

from meshcron.api import server as server_module
from meshcron.api.access.settings import ApiSettings
from meshcron.api.application import DRAIN_BYTES_MAX
from meshcron.api.base.streams import MALFORMED
from meshcron.api.routes import make_app
from meshcron.api.server import serve
from meshcron.domain.commands import JobView
from meshcron.service.schema import views
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster
from tests.unit.virtual_time import AdvanceableLoop


def test_port_zero_is_any_free_one(port: int) -> None:
    """The server reports the port that it was given."""
    assert port > 0


def test_address_in_use(
    cluster: FakeCluster, settings: ApiSettings, port: int, loop: asyncio.AbstractEventLoop
) -> None:
    """Listening on a port that is in use raises the system's error."""

    async def again() -> None:
        app = make_app(cluster.service(), settings, wall_clock_us=lambda: 0, monotonic=lambda: 0.0)
        serve(app, "127.0.0.1", port)

    with pytest.raises(OSError, match="in use"):
        asyncio.run_coroutine_threadsafe(again(), loop).result(20)


def test_limits_reach_tornado(cluster: FakeCluster, settings: ApiSettings, loop: asyncio.AbstractEventLoop) -> None:
    """Idle time, body time, header and body size are all set: Tornado's defaults are an hour and no limit."""

    async def listen() -> server_module.ApiServer:
        app = make_app(cluster.service(), settings, wall_clock_us=lambda: 0, monotonic=lambda: 0.0)
        server = serve(app, "127.0.0.1", 0)
        server.stop()
        return server

    given = asyncio.run_coroutine_threadsafe(listen(), loop).result(20).conn_params
    assert (given.header_timeout, given.body_timeout) == (server_module.IDLE_SECONDS, server_module.BODY_SECONDS)
    assert given.max_header_size == server_module.HEADER_BUFFER_BYTES
    assert given.max_body_size == DRAIN_BYTES_MAX


def is_idle(connection: socket.socket) -> bool:
    """Whether the server has neither sent data nor closed the connection."""
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return not poll.poll(0)


class TestSlowClients:
    """Slowloris (fault 47): who sends a byte now and then is cut off, others never notice."""

    @pytest.mark.parametrize(
        "begun", [b"", b"GET /v1/jobs HT", b"POST /v1/jobs HTTP/1.1\r\nHost: 127.0.0.1\r\nA: b\r\n"]
    )
    def test_slow_headers(self, admin: Client, loop: AdvanceableLoop, begun: bytes) -> None:
        """The connection is closed when the header timeout expires. Other clients are served until then."""
        with socket.create_connection(("127.0.0.1", admin.port), timeout=20) as slow:
            slow.sendall(begun)
            assert admin("GET", "/v1/jobs").status == 200
            assert is_idle(slow)
            loop.advance(server_module.IDLE_SECONDS)
            assert slow.recv(100) == b""

    def test_slow_body(self, admin: Client, loop: AdvanceableLoop) -> None:
        """An incomplete body blocks no other client, and its connection is closed after the timeout."""
        token = f"Authorization: Bearer {admin.token}"
        request = f"POST /v1/jobs HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 99\r\n{token}\r\n\r\n"
        with socket.create_connection(("127.0.0.1", admin.port), timeout=20) as slow:
            slow.sendall(request.encode() + b"{")
            assert admin("GET", "/v1/jobs").status == 200
            assert is_idle(slow)
            loop.advance(server_module.BODY_SECONDS)
            assert slow.recv(100) == b""

    @pytest.mark.parametrize("rest", ["Content-Length: 2\r\n\r\n{", "Transfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n"])
    def test_slow_body_after_a_complete_one(self, admin, loop, rest):
        """A body that arrives with its headers needs no timeout. The next one on that connection has it again."""
        head = "POST /v1/jobs HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\n"
        head += f"Authorization: Bearer {admin.token}\r\n"
        job = '{"name": "a", "schedule": "@daily", "command": "true"}'
        with socket.create_connection(("127.0.0.1", admin.port), timeout=20) as slow:
            slow.sendall(f"{head}Content-Length: {len(job)}\r\n\r\n{job}{head}{rest}".encode())
            with http.client.HTTPResponse(slow) as response:
                response.begin()
                response.read()
            assert (response.status, admin("GET", "/v1/jobs").status) == (201, 200)
            assert is_idle(slow)
            loop.advance(server_module.BODY_SECONDS)
            assert slow.recv(100) == b""

    def test_many_idle_connections(self, admin: Client) -> None:
        """A request is served while 200 idle connections are still open."""
        with ExitStack() as stack:
            address = ("127.0.0.1", admin.port)
            idle = [stack.enter_context(socket.create_connection(address, timeout=20)) for _ in range(200)]
            assert admin("GET", "/v1/jobs").status == 200
            assert all(map(is_idle, idle))


def test_slow_reader_holds_nobody_up(admin: Client, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Who does not read a long list stops it where the buffers are full; others are served; then he gets the rest."""
    for number in range(6000):
        cluster.add_job(f"job-{number}", command="x" * 2000)
    rendered: list[str] = []
    real = views.job

    def watched(view: JobView, *more: Any) -> dict[str, Any]:
        rendered.append(view.job.name)
        return real(view, *more)

    monkeypatch.setattr(views, "job", watched)
    request = (
        f"GET /v1/jobs HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\nAuthorization: Bearer {admin.token}\r\n\r\n"
    )
    with socket.socket() as slow:
        slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        slow.settimeout(10)
        slow.connect(("127.0.0.1", admin.port))
        slow.sendall(request.encode())
        received = len(slow.recv(15))
        before = -1
        while before != len(rendered):
            before = len(rendered)
            assert admin("GET", "/v1/members").status == 200  # takes several iterations of the server's loop
        assert 0 < before < 6000
        while piece := slow.recv(1 << 20):
            received += len(piece)
    assert len(rendered) == 6000
    assert received > 6000 * 4000


def test_refusal_is_the_one_tornado_sends() -> None:
    """Our JSON takes the place of these very bytes: a Tornado that says something else would be heard here."""
    assert repr(MALFORMED)[1:] in inspect.getsource(http1connection).replace('"', "'")
