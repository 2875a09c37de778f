"""Reads all messages of a zmq socket on the event loop, without blocking the loop for long."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import zmq

TURN_MESSAGES = 200
"""Maximum number of messages read in one event loop iteration. Each takes a few tens of microseconds."""

TURN_SECONDS = 0.005
"""Time limit for reading in one event loop iteration: a quarter of an iteration's budget, to leave time for other
work."""

PARTS_MAX = 4100
"""Maximum number of frames kept of one message. No valid message has as many, including its routing ID or topic."""


def attend(socket: zmq.Socket[bytes]) -> Callable[[], object]:
    """Keep libzmq's housekeeping running for a socket that is never read. Returns a function that stops this.

    Otherwise libzmq does that work only when the socket is next used. Until then, a connection ended by `unbind` stays
    open, and each lost connection keeps 14 kB of memory. Call this on the event loop, and call the returned function
    before closing the socket.
    """
    loop, news = asyncio.get_running_loop(), int(socket.getsockopt(zmq.FD))
    loop.add_reader(news, socket.getsockopt, zmq.EVENTS)
    return lambda: loop.remove_reader(news)


_READABLE = int(zmq.POLLIN)
"""A plain int, because pyzmq's flag type creates a new object in each comparison."""


class Reader:
    """Calls `take` with the frames of each message that arrives at `socket`, from `start` to `close`.

    ZeroMQ's file descriptor is edge-triggered: it does not signal messages that were left unread. So each read pass
    either empties the socket or schedules another pass, even if `take` raises. `take` may close the reader and its
    socket.
    """

    def __init__(self, socket: zmq.Socket[bytes], take: Callable[[list[zmq.Frame]], None]) -> None:
        self._socket = socket
        self._take = take
        self._descriptor = -1
        self._booked: asyncio.Handle | None = None
        self._torn = False
        self._open = False

    def start(self) -> None:
        """Start reading. Must be called on the event loop."""
        self._open = True
        self._descriptor = int(self._socket.getsockopt(zmq.FD))
        asyncio.get_running_loop().add_reader(self._descriptor, self._ready)
        self.look()

    def look(self) -> None:
        """Schedule a read in the next event loop iteration.

        Call this after sending on the same socket, because a send may swallow the signal that a message has arrived.
        """
        if self._open and self._booked is None:
            self._booked = asyncio.get_running_loop().call_soon(self._booked_turn)

    def read_now(self) -> None:
        """Read the waiting messages at once, ahead of the other work of this event loop iteration."""
        if self._open:
            self._turn()

    def close(self) -> None:
        """Stop reading. Call this before closing the socket, because its descriptor may be reused at once."""
        if not self._open:
            return
        self._open = False
        asyncio.get_running_loop().remove_reader(self._descriptor)
        if self._booked is not None:
            self._booked.cancel()

    def _ready(self) -> None:
        if self._booked is None:
            self._turn()

    def _booked_turn(self) -> None:
        self._booked = None
        self._turn()

    def _turn(self) -> None:
        empty = False
        try:
            empty = self._drain()
        finally:
            if not empty:
                self.look()

    def _drain(self) -> bool:
        """Read messages, up to the limits for one event loop iteration. Returns True if the socket is empty."""
        clock = asyncio.get_running_loop().time
        until = clock() + TURN_SECONDS
        for _ in range(TURN_MESSAGES):
            # Check first: usually only one message is waiting, and the exception for an empty socket costs more than
            # the check.
            if not int(self._socket.getsockopt(zmq.EVENTS)) & _READABLE:
                return True
            try:
                parts = self._receive()
            except zmq.Again:
                return True
            if parts:
                self._take(parts)
            if not self._open or clock() > until:
                break
        return False

    def _receive(self) -> list[zmq.Frame]:
        """Receive the frames of the next message, but at most PARTS_MAX of them.

        If a message has more frames, the following calls discard the rest and return empty lists.
        """
        receive = self._socket.recv
        part = receive(zmq.NOBLOCK, copy=False)
        parts = [part]
        while part.more and len(parts) < PARTS_MAX:
            part = receive(zmq.NOBLOCK, copy=False)
            parts.append(part)
        rest_of_torn, self._torn = self._torn, part.more
        return [] if rest_of_torn else parts
