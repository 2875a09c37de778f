"""`ConnectionLimit` accepts connections up to a maximum, and retries later when accepting fails."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from meshcron.api import connection_limit as module
from meshcron.api.connection_limit import ConnectionLimit

TURNS = 20
"""A number of event loop iterations that is enough to handle any pending socket event."""


class LimitedServer:
    """A listening socket with a limit of two connections. It records the accepted connections and the log lines."""

    def __init__(self, listening: socket.socket) -> None:
        self.listening = listening
        self.accepted: list[socket.socket] = []
        self.log_lines: list[tuple[str, str, str]] = []
        self.limit = ConnectionLimit(self._take, most=2, warn=lambda *args: self.log_lines.append(args))

    def _take(self, connection: socket.socket, address: Any) -> None:
        self.accepted.append(connection)
        self.limit.on_connection_opened()

    def connect(self) -> socket.socket:
        return socket.create_connection(self.listening.getsockname())

    def close(self, *clients: socket.socket) -> None:
        self.limit.close()
        for one in (*clients, *self.accepted):
            one.close()


async def run_loop_briefly() -> None:
    for _ in range(TURNS):
        await asyncio.sleep(0)


@pytest.fixture
def listening() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as one:
        one.setblocking(False)
        yield one


def test_connection_over_the_limit_is_accepted_only_after_another_closes(listening: socket.socket) -> None:
    """The third connection waits in the kernel's backlog, and a log line reports that the limit is reached."""
    server = LimitedServer(listening)

    async def scenario() -> None:
        server.limit.open([listening])
        clients = [server.connect() for _ in range(3)]
        await run_loop_briefly()
        assert len(server.accepted) == server.limit.connections == 2
        assert server.log_lines == [("not accepting HTTP connections until one closes", "", "2 are open")]
        server.limit.on_connection_closed()
        await run_loop_briefly()
        assert len(server.accepted) == 3
        server.close(*clients)

    asyncio.run(scenario())


class OutOfFiles(socket.socket):
    """A listening socket that cannot accept for a while."""

    failures = 0
    failing = True

    def accept(self) -> tuple[socket.socket, Any]:
        """Raise EMFILE while `failing` is set, and otherwise accept normally."""
        if self.failing:
            self.failures += 1
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return super().accept()


def test_the_http_server_stops_accepting_connections_when_it_runs_out_of_file_descriptors(
    listening: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Accepting a connection fails with "Too many open files". The server logs that once, and does not retry at once,
    even when another connection closes. It accepts connections again after its listener is reopened."""
    monkeypatch.setattr(module, "RETRY_SECONDS", 3600.0)

    async def scenario(server: LimitedServer, failing_socket: OutOfFiles) -> None:
        server.limit.open([failing_socket])
        client = server.connect()
        await run_loop_briefly()
        server.limit.on_connection_opened()
        server.limit.on_connection_closed()
        await run_loop_briefly()
        assert failing_socket.failures == 1
        assert server.log_lines == [("temporarily unable to accept HTTP connections", "", "Too many open files")]
        server.limit.close()
        failing_socket.failing = False
        server.limit.open([failing_socket])
        await run_loop_briefly()
        assert len(server.accepted) == 1
        server.close(client)

    with OutOfFiles(fileno=os.dup(listening.fileno())) as failing_socket:
        failing_socket.setblocking(False)
        asyncio.run(scenario(LimitedServer(listening), failing_socket))


def test_accepting_resumes_automatically_after_the_retry_delay(
    listening: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "RETRY_SECONDS", 0.0)

    async def scenario(server: LimitedServer, failing_socket: OutOfFiles) -> None:
        server.limit.open([failing_socket])
        client = server.connect()
        await run_loop_briefly()
        assert failing_socket.failures > 1
        failing_socket.failing = False
        await run_loop_briefly()
        assert len(server.accepted) == 1
        server.close(client)

    with OutOfFiles(fileno=os.dup(listening.fileno())) as failing_socket:
        failing_socket.setblocking(False)
        asyncio.run(scenario(LimitedServer(listening), failing_socket))
