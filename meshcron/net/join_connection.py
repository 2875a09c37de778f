"""Sends one request to another agent's join port ("gate") and reads the response."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import ExitStack

import zmq

from meshcron.formats.messages import GateMessage, Hello, Message
from meshcron.net.address import endpoint
from meshcron.net.codec import JOIN_RESPONSES, Header, Kind, Malformed, decode, encode
from meshcron.net.keys import CurvePair
from meshcron.net.sockets.curve import SocketTimeouts, harden
from meshcron.net.sockets.handshake import HandshakeTimer
from meshcron.net.sockets.monitor import HANDSHAKE_FAILED, Monitor
from meshcron.net.sockets.reader import Reader

IPV4_IN_IPV6 = "::ffff:"
"""The prefix of an IPv4-mapped address, as reported by a dual-stack socket."""


def peer_address(frame: zmq.Frame) -> str:
    """Return the IP address of the client that sent a frame."""
    return str(frame.get(b"Peer-Address")).removeprefix(IPV4_IN_IPV6)


class JoinConnection:
    """A connection to another agent's join port, for one request.

    `client` is the key pair with which this side authenticates. `gate_key` is the public key that the server must have.
    """

    def __init__(
        self, context: zmq.Context[zmq.Socket[bytes]], client: CurvePair, gate_key: bytes, timeouts: SocketTimeouts
    ) -> None:
        self.refused = 0
        """1 if the port accepted the connection but the handshake failed: the gate has another key, or it is not a
        gate. A handshake that times out does not count."""
        self.timed_out = False
        """Whether the port accepted the connection, and the handshake timed out."""
        self.malformed = 0
        """1 if the response could not be decoded."""
        self._context = context
        self._client = client
        self._gate_key = gate_key
        self._timeouts = timeouts
        self._answer: asyncio.Future[Message | None]
        self._timer: HandshakeTimer

    async def ask(self, address: str, port: int, hello: Hello) -> GateMessage | None:
        """Send a join request, and return the response or None. See `exchange` for timeouts and errors."""
        response = await self.exchange(address, port, Header(hello.cluster, hello.generation), hello, JOIN_RESPONSES)
        assert response is None or isinstance(response, GateMessage)
        return response

    async def exchange(
        self, address: str, port: int, header: Header, request: Message, responses: Mapping[str, Kind]
    ) -> Message | None:
        """Send a request, and return the response, which must have one of the types in `responses`.

        Returns None if the server rejects the handshake or the response is malformed. The caller must set a timeout,
        because an offline host never responds. Raises ZMQError for an invalid address.
        """
        self._answer = asyncio.get_running_loop().create_future()
        self._timer = HandshakeTimer(self._timeouts)
        with ExitStack() as opened:
            socket = self._context.socket(zmq.DEALER)
            opened.callback(socket.close)
            harden(socket, self._client, self._gate_key, self._timeouts)
            monitor = Monitor(self._context, socket, HANDSHAKE_FAILED | zmq.EVENT_CONNECTED, self._on_socket_event)
            opened.callback(monitor.close)
            monitor.start()
            reader = Reader(socket, lambda parts: self._take(parts, responses))
            opened.callback(reader.close)
            socket.setsockopt(zmq.IPV6, int(":" in address))
            socket.connect(endpoint(address, port))
            socket.send_multipart(encode(header, request), zmq.NOBLOCK)
            reader.start()
            return await self._answer

    def _on_socket_event(self, event: int, _value: int, _endpoint: str) -> None:
        if event == zmq.EVENT_CONNECTED:
            self._timer.on_connected()
            return
        if self._answer.done():  # libzmq has reconnected in the meantime
            return
        self.timed_out = self._timer.is_timeout(event)
        self.refused = int(not self.timed_out)
        self._settle(None)

    def _take(self, parts: list[zmq.Frame], responses: Mapping[str, Kind]) -> None:
        try:
            _header, response = decode([part.bytes for part in parts], responses)
        except Malformed:
            self.malformed = 1
            self._settle(None)
        else:
            self._settle(response)

    def _settle(self, response: Message | None) -> None:
        if not self._answer.done():
            self._answer.set_result(response)
