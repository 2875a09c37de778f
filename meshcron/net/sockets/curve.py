"""The options that all our network sockets share: CURVE, a ZAP domain, timeouts and limits."""

from __future__ import annotations

import zmq
from msgspec import Struct

from meshcron.net.keys import CurvePair

DOMAIN = b"meshcron"
"""The ZAP domain. If it is empty, libzmq does not ask the ZAP handler."""

MESSAGE_PART_BYTES_MAX = 1024 * 1024
"""libzmq closes a connection that brings a larger frame; twice what a message may have in all."""


class SocketTimeouts(Struct, frozen=True):
    """The timeouts of a connection."""

    connect_ms: int = 500
    """A connection attempt ends before the kernel repeats its SYN (1 s, then doubling).

    So an agent notices quickly that a network partition has ended.
    """
    handshake_ms: int = 2000
    """The timeout of a handshake, and of a knock. On a LAN a gate answers within milliseconds."""
    ping_ms: int = 1500
    """The interval between the client's pings.

    Pings are most of the traffic of a large cluster. So only the client pings, and it tells the server when to give up.
    """
    silence_ms: int = 2500
    """If a ping has no answer for this long, the connection is closed and its queue is dropped.

    Otherwise old messages would arrive up to 13 s late after a network partition.
    """


LAN = SocketTimeouts()
SLOW = SocketTimeouts(connect_ms=2000, handshake_ms=8000, ping_ms=6000, silence_ms=10_000)
"""Four times the LAN values, like all of `timing = slow` (core/timing.py). A handshake crosses the link six times."""

RECONNECT_MS = 50
RECONNECT_MAX_MS = 1000
"""The reconnect delay doubles up to this limit. A restarted agent is back at once; a dead one costs a SYN a second."""

BACKLOG = 512
"""Connections the kernel holds until they are accepted: a whole cluster may come back in one instant."""


def harden(socket: zmq.Socket[bytes], pair: CurvePair, server_key: bytes = b"", patience: SocketTimeouts = LAN) -> None:
    """Give a socket its keys and limits, before it is bound or connected: libzmq ignores what comes later.

    With `server_key` (Z85) it is a client that talks to the holder of that key only; without it is a server.
    """
    # "Enforce" makes a missing ZAP handler refuse; without it everybody is let in until there is one.
    socket.setsockopt(zmq.ZAP_DOMAIN, DOMAIN)
    socket.setsockopt(zmq.ZAP_ENFORCE_DOMAIN, 1)
    socket.setsockopt(zmq.CURVE_PUBLICKEY, pair.public)
    socket.setsockopt(zmq.CURVE_SECRETKEY, pair.secret)
    if server_key:
        socket.setsockopt(zmq.CURVE_SERVERKEY, server_key)
        socket.setsockopt(zmq.HEARTBEAT_IVL, patience.ping_ms)
        socket.setsockopt(zmq.HEARTBEAT_TIMEOUT, patience.silence_ms)
        socket.setsockopt(zmq.HEARTBEAT_TTL, patience.ping_ms + patience.silence_ms)
    else:
        socket.setsockopt(zmq.CURVE_SERVER, 1)
    socket.setsockopt(zmq.LINGER, 0)
    socket.setsockopt(zmq.MAXMSGSIZE, MESSAGE_PART_BYTES_MAX)
    socket.setsockopt(zmq.HANDSHAKE_IVL, patience.handshake_ms)
    socket.setsockopt(zmq.CONNECT_TIMEOUT, patience.connect_ms)
    socket.setsockopt(zmq.RECONNECT_IVL, RECONNECT_MS)
    socket.setsockopt(zmq.RECONNECT_IVL_MAX, RECONNECT_MAX_MS)
    socket.setsockopt(zmq.BACKLOG, BACKLOG)
