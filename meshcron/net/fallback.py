"""Lets two agents work together if only one of them can connect to the other.

Both then renew an agreement about once a second, with a `HeartbeatWanted` that has `topics`. It says: "I read the
connection on which this arrives; send me a copy of what you publish under these topics". Agents that can connect
to each other exchange none.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from meshcron.formats.messages import HeartbeatWanted
from meshcron.net.sockets.curve import SocketTimeouts

OFFER_DELAY_SECONDS = 2.0
"""How long a running peer must lack a connection before the fallback begins. A reconnection takes up to 1.5 s."""

MESSAGES_PER_RENEWAL = 800
"""Fewer than the peer's queue holds. libzmq aborts a stalled peer whose queue is full when the connection is reset."""


class Fallback:
    """The agreement with one peer. It expires like a silent connection, because a ROUTER may never notice a loss."""

    def __init__(self, clock: Callable[[], float], timeouts: SocketTimeouts) -> None:
        self._clock = clock
        self._renew_seconds = timeouts.ping_ms / 2000
        self._expire_seconds = (timeouts.ping_ms + timeouts.silence_ms) / 1000
        self._route = b""
        self.credit = 0
        """How many more messages may be sent on `route` before the next renewal."""
        self._request = HeartbeatWanted()
        self._heard_at = self._routed_at = self._sent_at = -inf
        self._missed_since = self._lacking_since = inf

    @property
    def is_active(self) -> bool:
        """Whether the peer has renewed or used the agreement in time."""
        return self._clock() - self._heard_at < self._expire_seconds

    @property
    def route(self) -> bytes:
        """The ROUTER's routing ID of the connection that the peer reads; empty if there is none."""
        return self._route if self._clock() - self._routed_at < self._expire_seconds else b""

    def wants(self, topic: str) -> bool:
        """Whether the peer gets a copy of the messages that are published under a topic."""
        return topic in (self._request.topics or ()) and self.is_active

    def on_renewal(self, request: HeartbeatWanted, route: bytes) -> None:
        """Record the peer's renewal. `route` is empty if it arrived on this agent's own connection.

        A working route is kept, so that a copy of the peer's disk does not displace the original.
        """
        if route:
            if self.route not in (b"", route):
                return
            self._route, self._routed_at, self.credit = route, self._clock(), MESSAGES_PER_RENEWAL
        self._request, self._heard_at = request, self._clock()

    def on_message(self) -> None:
        """Record that the peer has sent on this agent's connection. Its renewal may be queued behind much data."""
        self._heard_at = self._clock()

    def on_disconnected(self) -> None:
        """End the agreement, because the peer's connection is closed."""
        self._heard_at = self._routed_at = self._sent_at = -inf

    def on_heartbeat(self, *, misses_us: bool) -> None:
        """Record whether the peer's heartbeat says that it cannot send to this agent."""
        self._missed_since = min(self._missed_since, self._clock()) if misses_us else inf

    def renew(self, *, is_lacking: bool) -> bool:
        """Return whether to send a renewal now. `is_lacking`: the peer is reachable, but not at both of its ports."""
        now = self._clock()
        self._lacking_since = min(self._lacking_since, now) if is_lacking else inf
        begins = now - min(self._missed_since, self._lacking_since) >= OFFER_DELAY_SECONDS
        continues = self.is_active and (is_lacking or self._request.is_lacking)
        if not (begins or continues) or now - self._sent_at < self._renew_seconds:
            return False
        self._sent_at = now
        return True
