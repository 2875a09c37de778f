"""Lets a replica read from a member with which it has no connection, by way of the leader."""

from __future__ import annotations

from collections.abc import Callable

from meshcron.errors import NoLeader
from meshcron.formats.messages import Call
from meshcron.runtime.peers.rpc import RELAYED, RemoteCalls, RpcResponse, unavailable


async def relay(can_vote: Callable[[str], bool], calls: RemoteCalls, sender: str, call: Call) -> RpcResponse:
    """Serve a RELAY call. The member sees only the leader as its caller, so the permission is checked here."""
    headers = dict(call.headers)
    to, method = headers.pop("to", ""), headers.pop("method", "")
    if not can_vote(sender) or method not in RELAYED:
        return unavailable(NoLeader("only a replica may request output or containers through the leader"))
    response = await calls.ask(to, method, call.path, headers)
    return response or unavailable(NoLeader("the leader has changed; try again"))
