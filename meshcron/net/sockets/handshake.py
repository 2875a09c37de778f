"""Distinguishes a handshake that timed out from one that was rejected."""

from __future__ import annotations

import math
import time

import zmq

from meshcron.net.sockets.curve import LAN, SocketTimeouts

TIMED_OUT = 0.95
"""A connection that closes after this part of the handshake timeout has timed out. libzmq's timers are not exact."""


class HandshakeTimer:
    """Times a client's handshake. libzmq reports a wrong server key like a timeout, so only the time differs."""

    def __init__(self, timeouts: SocketTimeouts) -> None:
        self._own_deadline = _deadline(timeouts)
        self._server_deadline = math.inf

    def on_connected(self) -> None:
        """Record the TCP connection. It starts the server's timeout, which may be shorter than the client's."""
        self._server_deadline = _deadline(LAN)

    def is_timeout(self, event: int) -> bool:
        """Whether a monitor event that has just arrived means that either side has timed out."""
        is_late = time.monotonic() >= min(self._own_deadline, self._server_deadline)
        return is_late and event == zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL


def _deadline(timeouts: SocketTimeouts) -> float:
    return time.monotonic() + TIMED_OUT * timeouts.handshake_ms / 1000
