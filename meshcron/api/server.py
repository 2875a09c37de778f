"""The HTTP server: sockets, connection limits, and JSON errors for requests that never reach a handler."""

from __future__ import annotations

import errno
import socket
import ssl
from collections.abc import Sequence
from http import HTTPStatus
from typing import Any

from tornado.httpserver import HTTPServer
from tornado.iostream import IOStream
from tornado.netutil import bind_sockets, ssl_wrap_socket

from meshcron.api.application import DRAIN_BYTES_MAX, Api
from meshcron.api.base.streams import ApiStream, ApiTlsStream
from meshcron.api.connection_limit import CONNECTIONS_MAX, ConnectionLimit, LogProblem
from meshcron.errors import PortInUse, StartRefused
from meshcron.listening import is_absent, listen_in_advance
from meshcron.text.values import Address

BODY_SECONDS = 30.0
"""How long a body may take: 1 MiB in 30 s is about 280 kbit/s."""

HEADER_BUFFER_BYTES = 64 * 1024
"""Reading stops after this many bytes of headers. Headers over settings.HEADER_BYTES_MAX already get 431."""


class ApiServer(HTTPServer):
    """An HTTP server on one address. `port` is the port it was bound to."""

    port: int
    _listening: Sequence[socket.socket]
    _connection_limit: ConnectionLimit

    def admit(self, sockets: Sequence[socket.socket], most: int, warn: LogProblem) -> None:
        """Listens on these sockets, with at most `most` connections at a time. This replaces `add_sockets`, which uses
        up all file descriptors and then logs a traceback in each turn of the loop."""
        self.port = int(sockets[0].getsockname()[1])
        self._listening = sockets
        self._connection_limit = ConnectionLimit(self._accept, most=most, warn=warn)
        self._connection_limit.open(sockets)

    @property
    def api(self) -> Api:
        """The application that this server serves."""
        api = self.request_callback
        assert isinstance(api, Api)  # serve_on() created this server
        return api

    def stop(self) -> None:
        """Stops accepting connections, and releases the port."""
        self._connection_limit.close()
        for listener in self._listening:
            listener.close()

    def handle_stream(self, stream: IOStream, address: tuple[Any, ...]) -> None:
        """Counts and serves a new connection."""
        self._connection_limit.on_connection_opened()
        super().handle_stream(stream, address)

    def on_close(self, server_conn: object) -> None:
        """Counts a closed connection."""
        super().on_close(server_conn)
        self._connection_limit.on_connection_closed()

    def _accept(self, connection: socket.socket, address: tuple[Any, ...]) -> None:
        """Wraps an accepted connection in our stream class. Tornado's class closes some without a response."""
        if self.ssl_options is None:
            self.handle_stream(ApiStream(connection, self._error_bytes), address)
            return
        try:
            secured = ssl_wrap_socket(connection, self.ssl_options, server_side=True, do_handshake_on_connect=False)
        except OSError:  # the client has already disconnected, as after a port scan
            connection.close()
            return
        self.handle_stream(ApiTlsStream(secured, self._error_bytes), address)

    def _error_bytes(self, error: Exception) -> bytes:
        """An error as a complete HTTP response with `Connection: close`."""
        status, headers, body = self.api.render_error(error)
        headers["Connection"] = "close"
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.get_all())
        return f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\n{lines}\r\n".encode("latin-1") + body


def _log_nothing(what: str, sender: str, why: str) -> None:
    pass


def serve(app: Api, address: str, port: int, ssl_context: ssl.SSLContext | None = None) -> ApiServer:
    """Listens on an address and serves from the running event loop. Port 0 selects a free port; see `port`.

    Raises OSError if the address is in use or not local. `await server.close_all_connections()` after
    `server.stop()` shuts it down.
    """
    return serve_on(app, bind_sockets(port, address), ssl_context)


def serve_on(
    app: Api,
    sockets: Sequence[socket.socket],
    ssl_context: ssl.SSLContext | None = None,
    *,
    connections_max: int = CONNECTIONS_MAX,
    warn: LogProblem = _log_nothing,
) -> ApiServer:
    """Serves on listening sockets. `warn` may be called for each connection beyond the limit."""
    server = ApiServer(
        app,
        ssl_options=ssl_context,
        body_timeout=BODY_SECONDS,
        max_header_size=HEADER_BUFFER_BYTES,
        # RequestGuard rejects bodies over settings.body_bytes_max. This limits how much it then reads and drops.
        max_body_size=DRAIN_BYTES_MAX,
    )
    server.conn_params.header_timeout = None  # ApiStream has its own
    if not app.only_pings:
        changes = app.context.changes
        changes.clients_max = min(changes.clients_max, connections_max // 2)  # each keeps a connection open
    server.admit(sockets, connections_max, warn)
    return server


def listen(http: Address, flag: str = "--http") -> list[socket.socket]:
    """Binds the sockets for `serve_on`. Clients that connect before that call wait for it. Raises StartRefused."""
    try:
        if is_absent(http.host):
            return [listen_in_advance(http.host, http.port)]
        return bind_sockets(http.port, http.host)
    except OSError as error:
        raise (PortInUse if error.errno == errno.EADDRINUSE else StartRefused)(
            f"cannot listen on {http}: {error.strerror}; free this port or choose another with {flag}"
        ) from None


async def close_server(server: ApiServer) -> None:
    """Stops accepting requests and ends the open ones. Event streams end cleanly; other requests are aborted."""
    server.stop()
    await server.api.context.changes.close()
    await server.close_all_connections()
