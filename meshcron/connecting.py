"""How HTTP jobs, webhooks and the command line open a TCP connection.

Every command and the program of an HTTP job import this module, so it uses only what they load anyway.
"""

from __future__ import annotations

import os
import selectors
import socket
from collections.abc import Generator, Sequence
from contextlib import ExitStack, closing, suppress
from time import monotonic  # noqa: TID251 - no event loop runs in a command
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:  # the command line loads it later, without ssl
    from http.client import HTTPConnection

Address = tuple[int, int, int, str, Any]
"""A result of `socket.getaddrinfo`."""

HEAD_START_SECONDS = 0.25
"""How long an address is tried alone, before the next one is tried too. RFC 8305 recommends this value."""

KEEPALIVE = {"TCP_KEEPIDLE": 15, "TCP_KEEPINTVL": 15, "TCP_KEEPCNT": 40}
"""A NAT or a firewall forgets a silent connection, so TCP sends a probe every 15 s while the server works. As with
curl, the connection survives ten minutes without a reply."""

WINDOWS_ERRORS: dict[int, str] = getattr(socket, "errorTab", {})
"""The messages of Windows's socket errors, which `os.strerror` does not know."""


def prepare(connection: HTTPConnection) -> HTTPConnection:
    """Make an HTTP connection use `connect`. By itself, it waits the whole timeout for each address of a host."""
    connection._create_connection = connect  # type: ignore[attr-defined]  # noqa: SLF001 - http.client's hook
    return connection


def connect(server: tuple[str, int], seconds: float | None, _source: object = None) -> socket.socket:
    """Connect to a host and port, and give the socket the timeout `seconds`. Raises OSError."""
    addresses = socket.getaddrinfo(*server, 0, socket.SOCK_STREAM)
    started = monotonic()
    with closing(attempts(addresses, HEAD_START_SECONDS)) as results:
        while not (connection := next(results)):
            if seconds is not None and monotonic() - started >= seconds:
                raise TimeoutError("timed out")
    connection.settimeout(seconds)
    return connection


def attempts(addresses: Sequence[Address], wait_seconds: float) -> Generator[socket.socket | None]:
    """Try a host's addresses in order, without giving up a slow one. Closing the generator ends the open attempts.

    Yields None after each wait of at most `wait_seconds`, and finally the first socket that connects, which does not
    block. If all addresses fail, raises the OSError of the first, which is the one that the system prefers.
    """
    errors: dict[int, OSError] = {}
    pending: dict[int, socket.socket] = {}
    count, next_due = 0, 0.0
    with selectors.DefaultSelector() as selector:
        try:
            while len(errors) < len(addresses):
                if count < len(addresses) and monotonic() >= next_due:
                    index, count = count, count + 1
                    try:
                        pending[index] = _begin(addresses[index])
                    except OSError as error:
                        errors[index] = error
                        continue
                    selector.register(pending[index], selectors.EVENT_WRITE, index)
                    next_due = monotonic() + HEAD_START_SECONDS
                for key, _ in selector.select(wait_seconds):
                    selector.unregister(key.fileobj)
                    connection = pending.pop(key.data)
                    if not (code := connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)):
                        yield connection
                        return
                    connection.close()
                    errors[key.data], next_due = OSError(code, WINDOWS_ERRORS.get(code) or os.strerror(code)), 0.0
                yield None
        finally:
            for connection in pending.values():
                connection.close()
    raise errors[0]


def _begin(address: Address) -> socket.socket:
    """Create a socket with keep-alives, and start to connect it."""
    family, kind, protocol, _, target = address
    with ExitStack() as on_error:
        connection = on_error.enter_context(socket.socket(family, kind, protocol))
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in KEEPALIVE.items():
            with suppress(AttributeError, OSError):  # the command line also runs on macOS and Windows, which lack some
                connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
        connection.setblocking(False)
        with suppress(BlockingIOError):
            connection.connect(target)
        on_error.pop_all()
    return connection
