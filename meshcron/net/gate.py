"""The join port ("gate"): receives join requests from new agents, and sends join requests to other agents.

The join port has its own ZeroMQ context, so a flood of connections does not delay the traffic or the authentication
between members.

The server's key pair is derived from the cluster key. A client authenticates with one of three key pairs: a second pair
derived from the cluster key, its own pair if it is a member, or the pair of an invitation. With an invitation's pair, a
client can only redeem that invitation.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Protocol

import zmq
from msgspec import Struct

from meshcron.errors import StartRefused
from meshcron.formats.messages import GateMessage, Hello, Message, Redeem, RedeemResponse
from meshcron.net.address import is_address, resolve
from meshcron.net.codec import JOIN_REQUESTS, REDEEMS, Malformed, decode, encode_response
from meshcron.net.join_connection import JoinConnection, peer_address
from meshcron.net.keys import GATE, GATE_CLIENT, ClusterKey, CurvePair
from meshcron.net.sockets.curve import LAN, SocketTimeouts, harden
from meshcron.net.sockets.listener import Listener
from meshcron.net.sockets.monitor import HANDSHAKE_FAILED, UNFINISHED, Monitor
from meshcron.net.sockets.reader import Reader
from meshcron.net.sockets.zap import Zap
from meshcron.net.throttled_log import ThrottledLog

UNREAD_REQUESTS_MAX = 16
"""Maximum number of queued join requests from one client. A client needs only one."""

CONNECTIONS_MAX = 1000
"""Maximum number of open connections to the gate.

Above this limit the gate drops them all and closes briefly, so that the agent keeps file descriptors to start jobs.
"""

SHUT_SECONDS = 1.0

REJECTIONS_THRESHOLD = 3
"""This many consecutive failed handshakes mean that a gate has another key. A stopping agent may cause a single one."""

ANOTHER_KEY = "the agent at {}:{} does not accept this cluster key; it may belong to another cluster"

NO_ADDRESS = "cannot resolve this host name: correct --join, or add the name to DNS or /etc/hosts"

WATCHED = HANDSHAKE_FAILED | zmq.EVENT_ACCEPTED | zmq.EVENT_DISCONNECTED


class GateCounters(Struct):
    """Counts the errors at the join port since the agent started."""

    refused: int = 0
    """Handshakes that failed because of a wrong key, a missing key or a broken connection."""
    malformed: int = 0
    uninvited: int = 0
    """Join requests that use a member's key for another agent, or that come from a former member."""
    shut: int = 0
    """How often the gate closed because of too many connections."""
    another_key: int = 0
    """Outgoing join requests that a gate rejected because it has another key."""


class Invitations(Protocol):
    """Handles requests to redeem an invitation. `credential` is the public key (Z85) of the client's connection."""

    def knows(self, credential: str) -> bool: ...
    def answer(self, credential: str, request: Redeem, address: str) -> RedeemResponse: ...


class Gate:
    """Listens for join requests (`Hello`) on this agent's join port, and sends join requests to other agents.

    `on_join_request` returns the response to a request, or None for no response. All methods must be called on the
    event loop.

    If the cluster `key` is None, this object only sends requests, and `start` opens no port. It then authenticates with
    the agent's own key `pair`, and expects the other join ports to have the public key `gate_key` (in Z85).
    """

    def __init__(
        self,
        *,
        key: ClusterKey | None,
        pair: CurvePair,
        bind: str,
        port: int,
        on_join_request: Callable[[Hello], GateMessage | None],
        gate_key: bytes = b"",
        timeouts: SocketTimeouts = LAN,
        seen: Callable[[Hello, str], Hello] = lambda hello, _address: hello,
    ) -> None:
        """`seen(hello, address)` is called for each incoming join request, to add the sender's IP address to it."""
        self.counters = GateCounters()
        self.invitations: Invitations | None = None
        self._server = key.curve_pair(GATE) if key else None
        self._client = key.curve_pair(GATE_CLIENT) if key else pair
        self._gate_key = self._server.public if self._server else gate_key
        self._pair = pair
        self._members: frozenset[str] = frozenset()
        self._on_join_request = on_join_request
        self._seen = seen
        self._timeouts = timeouts
        self._complaints = ThrottledLog(lambda: asyncio.get_running_loop().time())
        self._listener = Listener(bind, port, "gate-port", self._complaints)
        self._open: set[int] = set()
        self._refusals: dict[tuple[str, int], int] = {}
        """The number of consecutive rejected join requests, by (host, port)."""
        self._context: zmq.Context[zmq.Socket[bytes]]
        self._router: zmq.Socket[bytes]
        self._zap: Zap
        self._monitor: Monitor
        self._reader: Reader

    @property
    def port(self) -> int:
        """The port that receives join requests: the actual port after `start`, or 0 without a cluster key."""
        return self._listener.port if self._server else 0

    def start(self) -> None:
        """Start listening. Raises StartRefused with the port and the remedy."""
        self._context = zmq.Context()
        if self._server is None:
            return
        self._zap = Zap(self._context, lambda key: self._allowed(key) or self._is_invited(key))
        self._zap.start()
        self._router = self._context.socket(zmq.ROUTER)
        harden(self._router, self._server, timeouts=self._timeouts)
        # Make a send to a disconnected client fail instead of being dropped silently. This is free and reveals bugs.
        self._router.setsockopt(zmq.ROUTER_MANDATORY, 1)
        self._router.setsockopt(zmq.RCVHWM, UNREAD_REQUESTS_MAX)
        self._monitor = Monitor(self._context, self._router, WATCHED, self._on_socket_event)
        self._monitor.start()
        self._reader = Reader(self._router, self._take)
        self._reader.start()
        try:
            self._listener.start(self._router)
        except StartRefused:
            self._close()
            raise

    @property
    def client_keys(self) -> tuple[CurvePair, bytes]:
        """This agent's key pair for connecting to other agents' join ports, and the public key that those ports use."""
        return self._client, self._gate_key

    def change_key(self, key: ClusterKey) -> None:
        """Use another cluster key from now on. Open connections are closed."""
        self._server, self._client = key.curve_pair(GATE), key.curve_pair(GATE_CLIENT)
        self._gate_key = self._server.public
        self._refusals.clear()
        harden(self._router, self._server, timeouts=self._timeouts)
        self._listener.rebind()  # libzmq reads the keys when it binds

    def set_members(self, public_keys: Iterable[str]) -> None:
        """Set the public keys (Z85) of the members, which may connect to the join port with their own key pairs.

        This admits members that no longer have the cluster key. The key pair derived from the cluster key is still
        accepted too.
        """
        self._members = frozenset(public_keys)

    def refused_at(self, host: str, port: int) -> bool:
        """Whether the agent at this address has rejected so many join requests in a row that it must have another
        key."""
        return self._refusals.get((host, port), 0) >= REJECTIONS_THRESHOLD

    def was_refused(self, host: str, port: int) -> bool:
        """Whether the agent at this address rejected the handshake of our most recent join request."""
        return (host, port) in self._refusals

    async def request_join_at_member(
        self, host: str, mesh_port: int, public_key: str, hello: Hello
    ) -> GateMessage | None:
        """Send a join request to the port that a member uses for cluster messages, instead of to its join port.

        Both sides use their own key pairs, so the cluster key is not needed. Returns the response, or None on failure.
        """
        connection = JoinConnection(self._context, self._pair, public_key.encode(), self._timeouts)
        try:
            async with asyncio.timeout(self._timeouts.handshake_ms / 1000):
                return await connection.ask(await resolve(host), mesh_port, hello)
        except OSError, UnicodeError, zmq.ZMQError:
            return None

    async def request_join(self, host: str, port: int, hello: Hello) -> GateMessage | None:
        """Send a join request to another agent's join port, and return the response.

        Returns None if the host or port is unreachable, the request times out, or the agent rejects our key. A
        rejection is counted in `counters.another_key`.
        """
        if not self._gate_key:
            return None
        gate_key = self._gate_key
        connection, address = JoinConnection(self._context, self._client, gate_key, self._timeouts), ""
        try:
            async with asyncio.timeout(self._timeouts.handshake_ms / 1000):
                address = await resolve(host)
                response = await connection.ask(address, port, hello)
                # A response under a replaced key is not trustworthy.
                return response if gate_key == self._gate_key else None
        except (OSError, UnicodeError, zmq.ZMQError) as why:  # TimeoutError is an OSError, a bad name a UnicodeError
            if not address and not is_address(host):
                self._complaints.warn(NO_ADDRESS, host, str(why))
            return None
        finally:
            self.counters.malformed += connection.malformed
            if connection.refused:
                self.counters.another_key += 1
                self._refusals[host, port] = self._refusals.get((host, port), 0) + 1
                if self.refused_at(host, port):
                    self._complaints.warn(ANOTHER_KEY.format(host, port))
            else:
                self._refusals.pop((host, port), None)

    async def close(self) -> None:
        """Close the join port. Pending outgoing join requests end without a response."""
        self._close()

    def _close(self) -> None:
        if self._server is not None:
            self._reader.close()
            self._monitor.close()
            self._listener.close()
            self._zap.close()
        self._context.destroy(linger=0)

    def _allowed(self, key: str) -> bool:
        return key.encode() == self._client.public or key in self._members

    def _is_invited(self, key: str) -> bool:
        return self.invitations is not None and self.invitations.knows(key)

    def _on_socket_event(self, event: int, descriptor: int, _endpoint: str) -> None:
        if event == zmq.EVENT_ACCEPTED:
            if self._listener.listening:
                self._open.add(descriptor)
        elif event == zmq.EVENT_DISCONNECTED:
            self._open.discard(descriptor)
        else:
            self.counters.refused += 1
            if event != UNFINISHED:
                self._complaints.warn("join requests refused: the key was wrong or missing")
        if len(self._open) > CONNECTIONS_MAX:
            self._open.clear()
            self.counters.shut += 1
            self._complaints.warn("the gate port is flooded, so the agent closes it for a moment")
            self._listener.rebind(SHUT_SECONDS)

    def _take(self, parts: list[zmq.Frame]) -> None:
        """Handle an incoming request: a routing ID followed by the message frames.

        The response uses the same connection.
        """
        key = str(parts[1].get(b"User-Id"))
        who, *frames = [part.bytes for part in parts]
        address = peer_address(parts[1])
        if not self._allowed(key) and self._is_invited(key):
            self._redeem(who, key, frames, address)
            return
        if not self._allowed(key):
            self._report_uninvited("ignored join requests from an agent that is no longer a member")
            return
        try:
            _header, hello = decode(frames, JOIN_REQUESTS)
        except Malformed as why:
            self.counters.malformed += 1
            self._complaints.warn("malformed join request", str(parts[1].get(b"Peer-Address")), str(why))
            return
        assert isinstance(hello, Hello)
        if key.encode() != self._client.public and key != hello.profile.public_key:
            self._report_uninvited("ignored join requests that use a member's key but name another agent")
            return
        if (response := self._on_join_request(self._seen(hello, address))) is not None:
            self._answer(who, response)

    def _redeem(self, who: bytes, credential: str, frames: list[bytes], address: str) -> None:
        try:
            _header, request = decode(frames, REDEEMS)
        except Malformed:
            self._report_uninvited("ignored messages that an invitation does not permit")
            return
        assert isinstance(request, Redeem)
        assert self.invitations is not None
        self._answer(who, self.invitations.answer(credential, request, address))

    def _report_uninvited(self, what: str) -> None:
        self.counters.uninvited += 1
        self._complaints.warn(what)

    def _answer(self, who: bytes, response: Message) -> None:
        try:
            self._router.send_multipart([who, *encode_response(response)], zmq.NOBLOCK)
        except zmq.ZMQError:
            return  # the client has disconnected or does not read its responses; it will retry
