"""Authenticates CURVE clients: libzmq asks this handler whether to accept a key (ZAP, RFC 27)."""

from __future__ import annotations

from collections.abc import Callable

import zmq
from zmq.utils import z85

from meshcron.net.sockets.curve import DOMAIN
from meshcron.net.sockets.reader import Reader

ADDRESS = "inproc://zeromq.zap.01"
REQUEST_PARTS = 7
"""The number of frames in a ZAP request: version, request ID, domain, address, routing ID, mechanism and CURVE key."""


class Zap:
    """Authenticates every handshake in one ZeroMQ context. `allowed` is called with the client's public key (Z85).

    Start this handler before the first bind. An accepted key becomes the `User-Id` of all messages on the connection.
    """

    def __init__(self, context: zmq.Context[zmq.Socket[bytes]], allowed: Callable[[str], bool]) -> None:
        self._context = context
        self._allowed = allowed
        self._socket: zmq.Socket[bytes]
        self._reader: Reader

    def start(self) -> None:
        """Start handling authentication requests."""
        self._socket = self._context.socket(zmq.REP)
        self._reader = Reader(self._socket, self._take)
        self._socket.setsockopt(zmq.LINGER, 0)
        self._socket.bind(ADDRESS)
        self._reader.start()

    def respond_now(self) -> None:
        """Handle the waiting requests at once."""
        self._reader.read_now()

    def close(self) -> None:
        """Stop the handler. All later handshakes are rejected."""
        self._reader.close()
        self._socket.close()

    def _take(self, parts: list[zmq.Frame]) -> None:
        version, request_id, *question = [part.bytes for part in parts]
        user = self._user(question) if len(parts) == REQUEST_PARTS else ""
        status, text = (b"200", b"OK") if user else (b"400", b"not a member")
        self._socket.send_multipart([version, request_id, status, text, user.encode(), b""])
        self._reader.look()

    def _user(self, question: list[bytes]) -> str:
        """Return the client's public key if it is allowed to connect, otherwise ""."""
        domain, _address, _routing_id, mechanism, credential = question
        if domain != DOMAIN or mechanism != b"CURVE":
            return ""
        key = z85.encode(credential).decode()
        return key if self._allowed(key) else ""
