"""Reports libzmq's connection events for one socket."""

from __future__ import annotations

import itertools
import struct
from collections.abc import Callable

import zmq

from meshcron.net.sockets.reader import Reader

HANDSHAKE_FAILED = (
    zmq.EVENT_HANDSHAKE_FAILED_AUTH | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL | zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
)
"""The three events that report a failed handshake.

The peer rejects us, uses another protocol or key, or disconnects or times out. Which event arrives depends on which
side notices first.
"""

UNFINISHED = zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
"""On a server, this event means that the client disconnected or timed out. It says nothing about the client's key."""

_EVENT = struct.Struct("=HI")
_numbers = itertools.count()


class Monitor:
    """Calls `happened(event, value, endpoint)` for the `wanted` connection events of one socket, from `start` to
    `close`. `endpoint` is the address that the socket was bound or connected to."""

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        socket: zmq.Socket[bytes],
        wanted: int,
        happened: Callable[[int, int, str], None],
    ) -> None:
        self._context = context
        self._watched = socket
        self._wanted = wanted
        self._happened = happened
        self._socket: zmq.Socket[bytes] | None = None
        self._reader: Reader

    def start(self) -> None:
        """Start monitoring. Call this before the socket is bound or connected, so that no event is missed."""
        address = f"inproc://monitor-{next(_numbers)}"
        self._watched.monitor(address, self._wanted)
        self._socket = self._context.socket(zmq.PAIR)
        self._reader = Reader(self._socket, self._take)
        # No limit: a full queue would block libzmq's only I/O thread until this loop reads.
        self._socket.setsockopt(zmq.RCVHWM, 0)
        self._socket.setsockopt(zmq.LINGER, 0)
        self._socket.connect(address)
        self._reader.start()

    def close(self) -> None:
        """Stop monitoring. Call this before the monitored socket is closed."""
        if self._socket is not None:
            self._reader.close()
            self._watched.disable_monitor()
            self._socket.close()
            self._socket = None

    def _take(self, parts: list[zmq.Frame]) -> None:
        event, value = _EVENT.unpack(parts[0].bytes)
        self._happened(event, value, parts[1].bytes.decode())
