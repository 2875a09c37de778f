"""Limits the number of open HTTP connections, so that the agent does not run out of file descriptors."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Sequence
from typing import Any

CONNECTIONS_MAX = 2000
"""The limit on open HTTP connections. Their header buffers of 64 KiB can take 128 MiB in total."""

ACCEPTED_AT_ONCE = 128
"""Connections accepted in one iteration of the event loop, as in Tornado: the length of the kernel's backlog."""

RETRY_SECONDS = 1.0
"""The pause after a failed accept, like asyncio's ACCEPT_RETRY_DELAY. A shortage of descriptors lasts a while."""

LogProblem = Callable[[str, str, str], None]
"""Logs a problem: what is wrong, the sender ("" = none), and why. The same problem may be reported very often."""


class ConnectionLimit:
    """Accepts connections from listening sockets while fewer than `most` are open; others wait in the kernel's queue.

    `take` gets each connection and its address. The server calls `on_connection_opened` and
    `on_connection_closed` for each connection.
    """

    def __init__(self, take: Callable[[socket.socket, Any], None], *, most: int, warn: LogProblem) -> None:
        self._take = take
        self._most = most
        self._warn = warn
        self._sockets: Sequence[socket.socket] = ()
        self._listening = False
        self._retry: asyncio.TimerHandle | None = None
        self.connections = 0

    def open(self, sockets: Sequence[socket.socket]) -> None:
        """Accepts connections on these sockets until `close`."""
        self._sockets = sockets
        self._listen()

    def close(self) -> None:
        """Stops accepting. The caller closes the sockets."""
        self._pause()
        self._sockets = ()

    def on_connection_opened(self) -> None:
        """Counts a new connection."""
        self.connections += 1

    def on_connection_closed(self) -> None:
        """Counts a closed connection, and accepts again."""
        self.connections -= 1
        if self._retry is None:  # after a failed accept, wait for the timer
            self._listen()

    def _listen(self) -> None:
        self._retry = None
        if not self._listening:
            self._listening = True
            for listener in self._sockets:
                asyncio.get_running_loop().add_reader(listener, self._accept, listener)

    def _pause(self) -> None:
        """Stops watching the sockets. Otherwise a waiting connection would wake the loop in every iteration."""
        self._listening = False
        for listener in self._sockets:
            asyncio.get_running_loop().remove_reader(listener)
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(ACCEPTED_AT_ONCE):
            if self.connections >= self._most:
                self._pause()
                self._warn("not accepting HTTP connections until one closes", "", f"{self._most} are open")
                return
            try:
                connection, address = listening.accept()
            except BlockingIOError:
                return
            except ConnectionAbortedError:
                continue
            except OSError as error:
                self._pause()
                self._retry = asyncio.get_running_loop().call_later(RETRY_SECONDS, self._listen)
                self._warn("temporarily unable to accept HTTP connections", "", str(error.strerror))
                return
            self._take(connection, address)
