"""How the mesh sends the join requests of the core, and which responses it passes on."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from meshcron.core.effects import SendJoinRequest
from meshcron.formats.messages import Wait
from meshcron.runtime.peers.mesh import JOIN_REQUESTS_MAX
from meshcron.text.values import Address
from tests.unit.runtime.mesh_stage import unopened_mesh


class Gates:
    """A fake network in which a join request gets no response until the test completes it."""

    def __init__(self) -> None:
        self.asked: dict[int, asyncio.Future[None]] = {}

    async def request_join(self, host: str, port: int, hello: Any) -> None:
        self.asked[port] = asyncio.get_running_loop().create_future()
        await self.asked[port]

    def was_refused(self, host: str, port: int) -> bool:
        return False


async def some_turns() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


def test_an_agent_sends_a_limited_number_of_join_requests_at_a_time(tmp_path: Path) -> None:
    """Each open join request uses file descriptors, so further requests wait in a queue. The newest is sent first, and
    duplicates for the same address are dropped."""

    async def scenario() -> None:
        own_mesh, gates = unopened_mesh(tmp_path), Gates()
        own_mesh._gate = cast("Any", gates)
        for port in range(1, 31):
            for _ in range(2):
                own_mesh.request_join(SendJoinRequest("192.0.2.1", port, cast("Any", None)))
        await some_turns()
        assert list(gates.asked) == list(range(1, JOIN_REQUESTS_MAX + 1))
        gates.asked[1].set_result(None)
        await some_turns()
        assert list(gates.asked) == [*range(1, JOIN_REQUESTS_MAX + 1), 30]
        while waiting := [one for one in gates.asked.values() if not one.done()]:
            assert len(waiting) <= JOIN_REQUESTS_MAX
            waiting[0].set_result(None)
            await some_turns()
        assert sorted(gates.asked) == list(range(1, 31))
        assert (own_mesh._joining, own_mesh._queued_joins) == (set(), {})

    asyncio.run(scenario())


@pytest.mark.parametrize(("other", "may_form"), [("slow", False), ("has another key", False), ("off", True)])
def test_its_own_address_in_the_join_list_lets_an_agent_form_a_cluster_only_if_no_other_may_refuse_its_key(
    tmp_path, other, may_form
):
    async def request_join(host, port, hello):
        return Mock(Wait, profile=SimpleNamespace(node_id="me")) if host == "own" else None

    async def scenario():
        mesh, events = unopened_mesh(tmp_path, (Address("other", 1), Address("own", 1))), []
        mesh._core = SimpleNamespace(handle=events.append)
        mesh._gate = SimpleNamespace(request_join=request_join, was_refused=lambda *_: other == "has another key")
        for host in ["own"] if other == "slow" else ["other", "own"]:
            mesh.request_join(SendJoinRequest(host, 1, SimpleNamespace(cluster="")))
            await some_turns()
        return events

    assert bool(asyncio.run(scenario())) == may_form
