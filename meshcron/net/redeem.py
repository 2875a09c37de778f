"""The client side of redeeming an invitation: sends the requests to the join ports of a cluster's agents."""

from __future__ import annotations

import asyncio

import zmq
from zmq.utils import z85

from meshcron.formats.invitation_code import InvitationCode
from meshcron.formats.messages import Message, Redeem
from meshcron.net.address import resolve
from meshcron.net.codec import REDEEM_RESPONSES, Header
from meshcron.net.gate import REJECTIONS_THRESHOLD
from meshcron.net.join_connection import JoinConnection
from meshcron.net.keys import CurvePair, curve_pair_of
from meshcron.net.sockets.curve import SLOW
from meshcron.net.sockets.dial import HostPort


class InvitedClient:
    """A client that redeems an invitation at the join port of an agent.

    It authenticates with the key pair `credential`, and accepts only servers with the public key `gate_key`. Both come
    from the invitation code.
    """

    def __init__(self, credential: CurvePair, gate_key: bytes) -> None:
        self.timed_out: set[HostPort] = set()
        """The addresses at which a handshake has timed out."""
        self._credential = credential
        self._gate_key = gate_key
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._rejections: dict[HostPort, int] = {}

    @staticmethod
    def of(code: InvitationCode) -> InvitedClient:
        return InvitedClient(curve_pair_of(code.credential), z85.encode(code.gate_key))

    @property
    def rejecting(self) -> set[HostPort]:
        """The addresses of agents that keep rejecting us: they do not know the invitation, or have another key."""
        return {place for place, count in self._rejections.items() if count >= REJECTIONS_THRESHOLD}

    async def ask(self, place: HostPort, request: Redeem) -> Message | None:
        """Send a request to the join port at `place`, and return the response.

        Returns None if the port is unreachable or rejects the connection.
        """
        connection = JoinConnection(self._context, self._credential, self._gate_key, SLOW)
        response = None
        try:
            async with asyncio.timeout(SLOW.handshake_ms / 1000):
                address = await resolve(place[0])
                response = await connection.exchange(address, place[1], Header("", 0), request, REDEEM_RESPONSES)
        except OSError, UnicodeError, zmq.ZMQError:  # as in Gate.request_join
            pass
        self._rejections[place] = self._rejections.get(place, 0) + 1 if connection.refused else 0
        if connection.timed_out:
            self.timed_out.add(place)
        return response

    def close(self) -> None:
        """Release the ZeroMQ context. No request may be pending."""
        self._context.destroy(linger=0)
