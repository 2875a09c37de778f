"""The options that all our network sockets share: encryption (CURVE), authentication (ZAP), timeouts and limits."""

from __future__ import annotations

import zmq
from msgspec import Struct
from msgspec.structs import replace

from meshcron.net.keys import CurvePair

DOMAIN = b"meshcron"
"""The ZAP domain. With an empty domain, libzmq would not call the ZAP handler."""

MESSAGE_PART_BYTES_MAX = 1024 * 1024
"""libzmq closes a connection that sends a larger frame. This is twice the size limit of a whole message."""


class SocketTimeouts(Struct, frozen=True):
    connect_ms: int = 500
    """Timeout of a connection attempt.

    It expires before the kernel retransmits the SYN (after 1 s, then doubling), so an agent notices quickly that a
    network partition has ended.
    """
    handshake_ms: int = 2000
    """Timeout of a handshake, and of a join request. On a LAN a gate responds within milliseconds."""
    ping_ms: int = 1500
    """The interval between the client's pings.

    Pings are most of the traffic of a large cluster. So only the client pings, and each ping tells the server its
    timeout.
    """
    silence_ms: int = 2500
    """If a ping gets no response for this long, the connection is closed and its queue is dropped.

    Otherwise old messages would arrive up to 13 s late after a network partition.
    """
    redial_ms: int = 100
    """The first delay after a rejected handshake. It then grows (dial.py)."""

    def in_crowd(self) -> SocketTimeouts:
        """Return the timeouts for most connections of a large cluster, in which pings and retries add up."""
        return replace(self, ping_ms=max(self.ping_ms, SLOW.ping_ms), redial_ms=1000)


LAN = SocketTimeouts()
SLOW = SocketTimeouts(connect_ms=2000, handshake_ms=8000, ping_ms=6000, silence_ms=10_000)
"""Timeouts for `timing = slow`: four times the LAN values, as in core/timing.py.

A handshake takes three round trips.
"""

RECONNECT_MS = 50
RECONNECT_MAX_MS = 1000
"""The reconnect delay doubles up to this limit.

A restarted agent is reached quickly; a dead one costs one SYN per second.
"""

BACKED_OFF_MS = 30_000
"""That limit for a peer that is online, but accepts no connections. Its firewall may log every attempt."""

BACKLOG = 512
"""The listen backlog. It is large because all members of a cluster may reconnect at the same moment."""


def harden(socket: zmq.Socket[bytes], pair: CurvePair, server_key: bytes = b"", timeouts: SocketTimeouts = LAN) -> None:
    """Set the CURVE keys, timeouts and limits of a socket. Call this before bind or connect; libzmq ignores later
    changes.

    With `server_key` (Z85) the socket is a client that accepts only that server. Without it, the socket is a server.
    """
    # With ZAP_ENFORCE_DOMAIN, all clients are rejected while there is no ZAP handler. Otherwise all would be accepted.
    socket.setsockopt(zmq.ZAP_DOMAIN, DOMAIN)
    socket.setsockopt(zmq.ZAP_ENFORCE_DOMAIN, 1)
    socket.setsockopt(zmq.CURVE_PUBLICKEY, pair.public)
    socket.setsockopt(zmq.CURVE_SECRETKEY, pair.secret)
    if server_key:
        socket.setsockopt(zmq.CURVE_SERVERKEY, server_key)
        socket.setsockopt(zmq.HEARTBEAT_IVL, timeouts.ping_ms)
        socket.setsockopt(zmq.HEARTBEAT_TIMEOUT, timeouts.silence_ms)
        socket.setsockopt(zmq.HEARTBEAT_TTL, timeouts.ping_ms + timeouts.silence_ms)
    else:
        socket.setsockopt(zmq.CURVE_SERVER, 1)
    socket.setsockopt(zmq.LINGER, 0)
    socket.setsockopt(zmq.MAXMSGSIZE, MESSAGE_PART_BYTES_MAX)
    socket.setsockopt(zmq.HANDSHAKE_IVL, timeouts.handshake_ms)
    socket.setsockopt(zmq.CONNECT_TIMEOUT, timeouts.connect_ms)
    socket.setsockopt(zmq.RECONNECT_IVL, RECONNECT_MS)
    socket.setsockopt(zmq.RECONNECT_IVL_MAX, RECONNECT_MAX_MS)
    socket.setsockopt(zmq.BACKLOG, BACKLOG)
