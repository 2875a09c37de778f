"""How a port handles HTTP, HTTPS, and clients that send neither."""

from __future__ import annotations

import asyncio
import http.client
import ssl
import subprocess
from pathlib import Path

import pytest

from meshcron.api.access.settings import ApiSettings
from meshcron.api.routes import make_app
from meshcron.api.server import ApiServer, serve
from meshcron.daemon.api_tls import fixed
from meshcron.runtime.certificates import server_context
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster
from tests.unit.api.bad_input import parse_response


def tls_client_hello() -> bytes:
    """Return the first bytes that an HTTPS client sends."""
    sent = ssl.MemoryBIO()
    client = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), sent, server_hostname="localhost")
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    return sent.read()


def test_https_request_to_the_http_port_gets_a_plain_http_error(admin: Client) -> None:
    """The immediate plain response makes Go programs report "server gave HTTP response to HTTPS client", and curl
    "wrong version number"."""
    response = parse_response(admin.bytes(tls_client_hello()))
    assert (response.status, response.error["code"]) == (400, "invalid_request")
    assert "HTTP, not HTTPS" in response.error["message"]
    with pytest.raises(ssl.SSLError, match=r"(?i)wrong.version.number"):
        http.client.HTTPSConnection("127.0.0.1", admin.port, timeout=20).request("GET", "/health")


def test_tls_handshake_byte_inside_a_request_is_not_taken_for_tls(admin: Client) -> None:
    """Only the first byte of a connection determines its protocol."""
    text = b'{"name": "a", "schedule": "@daily", "command": "x"}'
    head = f"POST /v1/jobs HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {admin.token}\r\n"
    request = head.encode() + b"Content-Length: %d\r\nConnection: close\r\n\r\n" % (len(text) + 1)
    response = parse_response(admin.bytes(request + b"\x16" + text))
    assert "not JSON" in response.error["message"]


def test_a_port_with_tls_also_serves_plain_http_to_loopback(
    cluster: FakeCluster, settings: ApiSettings, loop: asyncio.AbstractEventLoop, tmp_path: Path
) -> None:
    key, certificate = tmp_path / "key.pem", tmp_path / "cert.pem"
    made = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    names = ["-days", "2", "-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
    subprocess.run([*made, "-keyout", key, "-out", certificate, *names], check=True, capture_output=True)

    async def listen() -> ApiServer:
        app = make_app(cluster.service(), settings, wall_clock_us=lambda: 0, monotonic=lambda: 0.0)
        return serve(app, "127.0.0.1", 0, fixed(server_context(certificate, key)))

    async def close() -> None:
        server.stop()
        await server.close_all_connections()

    server = asyncio.run_coroutine_threadsafe(listen(), loop).result(20)
    try:
        assert Client(server.port)("GET", "/v1/jobs").status == 401
        trusting = ssl.create_default_context(cafile=certificate)
        connection = http.client.HTTPSConnection("localhost", server.port, timeout=20, context=trusting)
        connection.request("GET", "/health")
        assert connection.getresponse().status == 200
        connection.close()
        connection.request("GET", "/health", headers={"X-Long": "x" * 60_000, "X-Longer": "x" * 60_000})
        assert connection.getresponse().status == 431
        connection.close()
    finally:
        asyncio.run_coroutine_threadsafe(close(), loop).result(20)


def test_a_silent_connection_to_a_port_with_tls_counts_until_it_is_served_or_closed(
    cluster: FakeCluster, settings: ApiSettings, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshcron.api.server.DEFER_SECONDS", 0)

    async def check() -> None:
        app = make_app(cluster.service(), settings, wall_clock_us=lambda: 0, monotonic=lambda: 0.0)
        server = serve(app, "127.0.0.1", 0, lambda _: None)

        async def until_open(count: int) -> None:
            while server._connection_limit.connections != count:  # noqa: ASYNC110 - the count has no event
                await asyncio.sleep(0.01)

        late, scan, last = [await asyncio.open_connection("127.0.0.1", server.port) for _ in range(3)]
        await until_open(3)
        late[1].write(b"GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        assert parse_response(await late[0].read()).status == 200
        scan[1].close()
        await until_open(1)

        monkeypatch.setattr("meshcron.api.server.IDLE_SECONDS", 0.01)
        idle = await asyncio.open_connection("127.0.0.1", server.port)
        assert await idle[0].read() == b""
        server.stop()
        assert (await last[0].read(), server._connection_limit.connections) == (b"", 0)
        for _, writer in (late, last, idle):
            writer.close()

    asyncio.run(asyncio.wait_for(check(), 20))
