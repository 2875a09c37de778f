"""Lets an agent without a copy of the history ask the leader which of its outputs have no record anymore."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from http import HTTPStatus

from meshcron.domain.model import Execution
from meshcron.errors import NoLeader
from meshcron.formats.messages import Call
from meshcron.pacing import paced
from meshcron.runtime.peers.rpc import PRUNED, RemoteCalls, RpcResponse


async def ask_pruned(calls: RemoteCalls, leader: str, execution_ids: Sequence[str]) -> list[str]:
    """Return those executions of which the leader has no record. Raises NoLeader if it does not say."""
    body = " ".join(execution_ids).encode()
    response = await calls.ask(leader, PRUNED, "", {}, body) if leader else None
    if response is None or response.status != HTTPStatus.OK:
        raise NoLeader("the leader has not looked up the executions")
    return response.body.decode().split()


async def answer_pruned(
    catch_up: Callable[[], Awaitable[None]], record: Callable[[str], Execution | None], _sender: str, call: Call
) -> RpcResponse:
    """Serve a PRUNED call. `catch_up` waits until `record` finds all that the cluster has stored."""
    await catch_up()
    asked = b"".join(call.payload).decode(errors="replace").split()
    pruned = [execution_id async for execution_id in paced(asked) if record(execution_id) is None]
    return RpcResponse(HTTPStatus.OK, {}, " ".join(pruned).encode(), 0)
