"""Tests whether a new connection to another agent's port succeeds.

A probe completes the CURVE handshake and sends no message, so a healthy agent neither logs nor counts it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import ExitStack, suppress

import zmq

from meshcron.domain.diagnosis import PortState, best_state
from meshcron.net.address import endpoint, resolve
from meshcron.net.keys import CurvePair
from meshcron.net.sockets.curve import SLOW, harden
from meshcron.net.sockets.handshake import HandshakeTimer
from meshcron.net.sockets.monitor import HANDSHAKE_FAILED, Monitor

HANDSHAKE_SECONDS = 4.0
"""Timeout of the probe's handshake.

It is shorter than the socket's own timeout, which libzmq reports like a wrong key.
"""

CONNECT_SECONDS = 2.0
"""Timeout of the TCP connect: long enough for the kernel to retransmit a lost SYN once."""

WATCHED = HANDSHAKE_FAILED | zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_CONNECT_RETRIED | zmq.EVENT_CONNECTED


async def probe(
    hosts: Iterable[str], port: int, pair: CurvePair, server_key: bytes, *, publishes: bool = False
) -> PortState:
    """Try to connect to `port` at each address of one machine, and return the most successful result.

    Set `publishes` if the server on that port is a PUB socket.
    """
    kind = zmq.SUB if publishes else zmq.DEALER
    with zmq.Context[zmq.Socket[bytes]]() as context:
        states = await asyncio.gather(*(_probe(context, kind, host, port, pair, server_key) for host in hosts))
    return best_state(states)


async def _probe(
    context: zmq.Context[zmq.Socket[bytes]], kind: int, host: str, port: int, pair: CurvePair, server_key: bytes
) -> PortState:
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            address = await resolve(host)
    except OSError, UnicodeError:
        return "unknown_host"
    events: asyncio.Queue[int] = asyncio.Queue()
    event = 0
    timer = HandshakeTimer(SLOW)
    with ExitStack() as opened, suppress(TimeoutError, zmq.ZMQError):
        socket = context.socket(kind)
        opened.callback(socket.close)
        harden(socket, pair, server_key, SLOW)
        monitor = Monitor(context, socket, WATCHED, lambda event, _value, _endpoint: events.put_nowait(event))
        opened.callback(monitor.close)
        monitor.start()
        socket.setsockopt(zmq.IPV6, int(":" in address))
        socket.connect(endpoint(address, port))
        async with asyncio.timeout(HANDSHAKE_SECONDS):
            while (event := await events.get()) == zmq.EVENT_CONNECTED:
                timer.on_connected()
    if timer.is_timeout(event):
        return "silent"
    if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
        return "open"
    return "wrong_key" if event & HANDSHAKE_FAILED else await _cause(address, port)


async def _cause(address: str, port: int) -> PortState:
    """Find out why no handshake took place. libzmq does not report the cause, so this tries a plain TCP connection."""
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            _reader, writer = await asyncio.open_connection(address, port)
    except TimeoutError:
        return "timeout"
    except ConnectionError:
        return "refused"
    except OSError:
        return "unreachable"
    writer.close()
    return "silent"
