"""Keeps a client socket connected to one of several addresses, and reconnects after any failure."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress

import zmq

from meshcron.net.address import endpoint
from meshcron.net.sockets.curve import BACKED_OFF_MS, RECONNECT_MAX_MS
from meshcron.net.sockets.monitor import HANDSHAKE_FAILED, Monitor

TCP_THIN_LINEAR_TIMEOUTS = 16
TCP_RTO_MIN_US = 45
"""Linux TCP options for which Python has no constants. TCP_RTO_MIN_US needs Linux 6.16."""

RTO_MIN_US = 50_000
"""The minimum TCP retransmission timeout. The kernel's default is 200 ms.

With the default, three consecutive losses stall a connection for 600 ms, which is a leader's whole lease.
"""

RESEND_OPTIONS: tuple[tuple[int, int | bytes], ...] = (
    (TCP_RTO_MIN_US, RTO_MIN_US),
    (TCP_THIN_LINEAR_TIMEOUTS, 1),
    (socket.TCP_CONGESTION, b"reno"),
)
"""TCP options that keep a connection responsive under packet loss.

TCP doubles its timeout after each loss, so a few consecutive losses stall a connection for seconds. With linear
timeouts it first retries six times at the same interval, if fewer than four packets are in flight. Linux does that only
after the initial slow start has ended. With Reno a loss ends slow start; with BBR a connection with as little traffic
as ours stays in it. Every kernel has Reno, and lets every user select it.
"""

REDIAL_GROWTH_MAX = 10
"""The retry delay after a rejected handshake doubles up to this multiple. The peer may learn our key at any moment."""

ELSEWHERE_SECONDS_MAX = 5.0
"""The maximum retry delay for an address whose server has another key, if there are other addresses to try.

The address probably belongs to another machine, and each attempt costs that machine a handshake.
"""

NEXT_SECONDS = 0.25
"""The delay before the peer's next address is tried.

On a LAN a working address responds within milliseconds, so the later addresses are never contacted.
"""

WATCHED = zmq.EVENT_CONNECTED | zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED | HANDSHAKE_FAILED

HostPort = tuple[str, int]
"""An IP address and a port."""


class Dial:
    """Keeps a client socket connected to one of a peer's addresses.

    The addresses are tried until a server with the expected key responds. While that connection lasts, the other
    addresses are not contacted. Calls `changed((host, port))` when a connection is established, and `changed(None)`
    when it is lost.

    libzmq restores lost connections by itself. But it never retries a rejected handshake, and it retries an unfinished
    handshake without a delay. In both cases this class disconnects, waits, and connects again.
    """

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        socket: zmq.Socket[bytes],
        changed: Callable[[HostPort | None], None],
        redial_seconds: float,
    ) -> None:
        self._redial_seconds = redial_seconds
        self.connected: HostPort | None = None
        """The address of the established connection, or None before the handshake and after a loss."""
        self._socket = socket
        self._changed = changed
        self._monitor = Monitor(context, socket, WATCHED, self._on_socket_event)
        self._places: tuple[HostPort, ...] = ()
        self._tried: dict[str, HostPort] = {}
        """The addresses that libzmq is connecting to, by ZeroMQ endpoint."""
        self._redials: dict[HostPort, asyncio.TimerHandle] = {}
        """The retry timers of the addresses that rejected the handshake."""
        self._delays: dict[HostPort, float] = {}
        self._next: asyncio.TimerHandle | None = None
        self._is_backed_off = False

    def start(self) -> None:
        """Start monitoring the socket. Connecting begins with `dial`."""
        self._monitor.start()

    def dial(self, places: Sequence[HostPort]) -> None:
        """Set the addresses to try, and keep connecting in the background until one works.

        An established connection is kept, even if its address is no longer listed.
        """
        self._places = tuple(places)
        if self.connected is None:
            for place in set(self._tried.values()) - set(places):
                self._leave(place)
            self._try_next()

    def back_off(self, *, is_closed: bool) -> None:
        """Set whether the attempts become rare. Call this periodically: it waits while a connection works."""
        if is_closed == self._is_backed_off or self.connected is not None:
            return
        self._is_backed_off = is_closed
        self._socket.setsockopt(zmq.RECONNECT_IVL_MAX, BACKED_OFF_MS if is_closed else RECONNECT_MAX_MS)
        self._cancel()
        self._delays.clear()
        for place in list(self._tried.values()):  # libzmq reads its options only at `connect`
            self._leave(place)
        self._try_next()

    def hurry(self) -> None:
        """Retry rejected handshakes now, because the peer has shown that it knows our key."""
        for place, timer in list(self._redials.items()):
            timer.cancel()
            self._connect(place)

    def close(self) -> None:
        """Stop connecting. The owner of the socket closes it."""
        self.connected = None
        self._monitor.close()
        self._cancel()

    def _cancel(self) -> None:
        for timer in self._redials.values():
            timer.cancel()
        self._redials.clear()
        if self._next is not None:
            self._next.cancel()
            self._next = None

    def _try_next(self) -> None:
        """Connect to the next untried address, and schedule the attempt after it."""
        if self._next is not None:
            self._next.cancel()
            self._next = None
        busy = {*self._tried.values(), *self._redials}
        left = [place for place in self._places if place not in busy]
        if left:
            self._connect(left[0])
        if len(left) > 1:
            self._next = asyncio.get_running_loop().call_later(NEXT_SECONDS, self._try_next)

    def _connect(self, place: HostPort) -> None:
        self._redials.pop(place, None)
        where = endpoint(*place)
        self._socket.setsockopt(zmq.IPV6, int("[" in where))
        self._socket.connect(where)
        self._tried[where] = place

    def _leave(self, place: HostPort) -> None:
        where = endpoint(*place)
        del self._tried[where]
        self._socket.disconnect(where)

    def _on_socket_event(self, event: int, value: int, where: str) -> None:
        if event == zmq.EVENT_CONNECTED:
            resend_soon(value)
        place = self._tried.get(where)
        if place is None:
            return  # we have disconnected from it since
        if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
            self._on_handshake_succeeded(place)
        elif event == zmq.EVENT_DISCONNECTED:
            if place == self.connected:
                self._on_disconnected(place)
        elif event != zmq.EVENT_CONNECTED:
            self._on_handshake_failed(place, event)

    def _on_handshake_succeeded(self, place: HostPort) -> None:
        self._cancel()
        self._delays.clear()
        for other in set(self._tried.values()) - {place}:
            self._leave(other)
        if self.connected != place:
            self.connected = place
            self._changed(place)

    def _on_disconnected(self, place: HostPort) -> None:
        """Handle a lost connection. libzmq reconnects to `place`; the other addresses are tried if that takes too
        long."""
        self.connected = None
        if place in self._places:
            self._next = asyncio.get_running_loop().call_later(NEXT_SECONDS, self._try_next)
        else:
            self._leave(place)
            self._try_next()
        self._changed(None)

    def _on_handshake_failed(self, place: HostPort, event: int) -> None:
        self._leave(place)
        known_there = event == zmq.EVENT_HANDSHAKE_FAILED_AUTH or len(self._places) == 1
        delay = self._delays.get(place, self._redial_seconds)
        most = max(REDIAL_GROWTH_MAX * self._redial_seconds, 0 if known_there else ELSEWHERE_SECONDS_MAX)
        self._delays[place] = min(2 * delay, BACKED_OFF_MS / 1000 if self._is_backed_off else most)
        self._redials[place] = asyncio.get_running_loop().call_later(delay, self._connect, place)
        if place == self.connected:
            self.connected = None
            self._changed(None)
        self._try_next()


def resend_soon(descriptor: int) -> None:
    """Enable fast TCP retransmission on a connection, or on all connections that a listening socket will accept.

    Skips options that the kernel lacks. Does nothing if the connection is already closed.
    """
    try:
        ours = os.dup(descriptor)
    except OSError:
        return
    try:
        connection = socket.socket(fileno=ours)
    except OSError:  # the descriptor was reused for a file or a pipe
        os.close(ours)
        return
    with connection:
        for option, value in RESEND_OPTIONS:
            with suppress(OSError):
                connection.setsockopt(socket.IPPROTO_TCP, option, value)
