"""Detects that a peer's process has died: its host closed our connection and refuses new ones.

A network partition or an overloaded machine causes timeouts, not refused connections. So after repeated refusals, an
agent can treat the peer as dead without waiting for a timeout.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable

SETTLE_SECONDS = 0.005
"""The delay before the first probe.

The kernel closes a dead process's connections just before its port, and the last messages are still in transit. A probe
that comes too early costs BETWEEN_SECONDS.
"""

BETWEEN_SECONDS = 0.02
"""The delay between two probes. A port that is only being rebound is open again by then."""

REFUSALS = 2
"""This many consecutive refused connections prove a crash, provided that no message from the peer arrives in
between."""

PROBES = 5
"""Maximum number of probes in one round.

Some may arrive while the process is still exiting, and two must be refused.
"""

TRY_SECONDS = 0.25
"""The minimum time between the starts of two rounds of probes."""

TRIES = 4
"""The number of probe rounds, which take 1 s in total. A peer that has not refused by then has not crashed."""

CONNECT_SECONDS = 0.2
"""Timeout of one probe. A host on the LAN accepts or refuses within milliseconds; a timeout proves nothing."""


class Probe:
    """One plain TCP connection attempt. Calls `refused(True)` if the host refuses it, otherwise `refused(False)`."""

    def __init__(self, address: str, port: int, refused: Callable[[bool], None]) -> None:
        self._address = address
        self._port = port
        self._refused = refused
        self._socket: socket.socket | None = None
        self._deadline: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Start connecting, to see whether the peer refuses. Host names are skipped, because DNS could block."""
        family = socket.AF_INET6 if ":" in self._address else socket.AF_INET
        try:
            self._socket = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            socket.inet_pton(family, self._address)
            code = self._socket.connect_ex((self._address, self._port))
        except OSError, ValueError:
            code = errno.EINVAL
        if code == errno.EINPROGRESS and self._socket is not None:
            loop = asyncio.get_running_loop()
            loop.add_writer(self._socket, self._writable)
            self._deadline = loop.call_later(CONNECT_SECONDS, self._end, errno.ETIMEDOUT)
        else:
            self._end(code)

    def close(self) -> None:
        """Cancel the attempt without calling `refused`."""
        if self._deadline is not None:
            self._deadline.cancel()
        if self._socket is not None:
            asyncio.get_running_loop().remove_writer(self._socket)
            self._socket.close()
            self._socket = None

    def _writable(self) -> None:
        assert self._socket is not None
        self._end(self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))

    def _end(self, code: int) -> None:
        self.close()
        self._refused(code == errno.ECONNREFUSED)


class Evidence:
    """Detects a peer's crash by trying to connect to the address of the connection that was just lost.

    Calls `gone` once per lost connection if the peer's process has died. The peer's other addresses are not tried,
    because they may belong to another machine.
    """

    def __init__(self, address: str, port: int, gone: Callable[[], None]) -> None:
        self.silent = True
        """The owner sets this to False whenever a message from the peer arrives."""
        self.place = address, port
        """The address and port of the most recent connection."""
        self._gone = gone
        self._probe: Probe | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._tries = 0
        self._probes = 0
        self._refusals = 0
        self._began = 0.0

    def connection(self, up: bool) -> None:
        """Record that the connection to the peer is up or lost. A loss starts the probes."""
        busy = self._probe is not None or self._timer is not None
        if up:
            self.close()
        elif not busy:
            self._tries = TRIES
            self._book()

    def close(self) -> None:
        """Stop probing."""
        if self._probe is not None:
            self._probe.close()
        if self._timer is not None:
            self._timer.cancel()
        self._probe = self._timer = None

    def _call_later(self, seconds: float, what: Callable[[], None]) -> None:
        self._timer = asyncio.get_running_loop().call_later(max(0.0, seconds), what)

    def _book(self) -> None:
        """Schedule the next round of probes."""
        self._tries -= 1
        self._call_later(max(SETTLE_SECONDS, self._began + TRY_SECONDS - asyncio.get_running_loop().time()), self._try)

    def _try(self) -> None:
        self._began = asyncio.get_running_loop().time()
        self._probes = PROBES
        self._refusals = 0
        self._look()

    def _look(self) -> None:
        self._timer = None
        self._probes -= 1
        self._probe = Probe(*self.place, self._on_probe_result)
        self._probe.start()

    def _on_probe_result(self, refused: bool) -> None:
        self._probe = None
        self._refusals = self._refusals + 1 if refused and self.silent else int(refused)
        self.silent = True
        elapsed = asyncio.get_running_loop().time() - self._began
        if self._refusals == REFUSALS:
            self._gone()
        elif self._probes and elapsed < TRY_SECONDS:
            self._call_later(BETWEEN_SECONDS, self._look)
        elif self._tries:
            self._book()
