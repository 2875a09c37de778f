"""The connection of a request that another agent forwarded (runtime/peers/forwarding). It has no socket.

The same code routes, checks and handles it as any other request. Only the connection is in memory, because a loopback
connection would double the CPU time of the request.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from msgspec import Struct
from tornado.httputil import HTTPConnection, HTTPHeaders, RequestStartLine, ResponseStartLine
from tornado.iostream import StreamClosedError

from meshcron.service.forwarder import ForwardedResponse

HOST = "127.0.0.1"
"""The host name and client address of such a request."""


class LocalPeer(Struct, frozen=True):
    """The client attributes that Tornado reads from a connection."""

    remote_ip: str = HOST
    protocol: str = "http"


class LocalConnection(HTTPConnection):
    """A connection in memory. The future `response` gets the complete response, or None if the response has more than
    `most` bytes or was aborted."""

    stream = None

    def __init__(self, most: int) -> None:
        self.context = LocalPeer()
        self.response: asyncio.Future[ForwardedResponse | None] = asyncio.get_running_loop().create_future()
        self._most = most
        self._status = 0
        self._headers = HTTPHeaders()
        self._body = bytearray()
        self._closed = False
        self._on_close: Callable[[], None] | None = None

    def set_close_callback(self, callback: Callable[[], None] | None) -> None:
        """Sets the function to call if the client disconnects before the handler has responded."""
        self._on_close = callback

    def set_max_body_size(self, _bytes: int) -> None:
        """Does nothing. The limit is for draining a rejected body, and here the body arrives in one chunk."""

    def set_body_timeout(self, _seconds: float) -> None:
        """Does nothing, like `set_max_body_size`."""

    def write_headers(
        self, start_line: RequestStartLine | ResponseStartLine, headers: HTTPHeaders, chunk: bytes | None = None
    ) -> asyncio.Future[None]:
        """Starts the response."""
        assert isinstance(start_line, ResponseStartLine)  # this is the server side
        self._status, self._headers = start_line.code, headers
        return self.write(chunk or b"")

    def write(self, chunk: bytes) -> asyncio.Future[None]:
        """Appends to the response. The future fails after `close`, as on a broken connection."""
        self._body += chunk
        if len(self._body) > self._most:
            self.close()
        written: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if self._closed:
            written.set_exception(StreamClosedError())
            written.exception()  # no warning if nobody awaits the future
        else:
            written.set_result(None)
        return written

    def finish(self) -> None:
        """Completes the response."""
        if not self.response.done():
            self.response.set_result(ForwardedResponse(self._status, dict(self._headers.get_all()), bytes(self._body)))

    def close(self) -> None:
        """Closes the connection. A running handler is notified, and its further output is dropped."""
        self._closed = True
        self._body.clear()
        if not self.response.done():
            self.response.set_result(None)
        callback, self._on_close = self._on_close, None
        if callback is not None:
            callback()
