"""A replica reads from a member by way of the leader."""

from functools import partial

import pytest

from meshcron.formats.messages import Call
from meshcron.runtime.peers.relay import relay
from meshcron.runtime.peers.rpc import CONTAINERS, KEY, OUTPUT, RELAY, RemoteCalls, RpcResponse
from meshcron.runtime.tasks import Tasks
from tests.unit import virtual_time


async def ask(caller, to, method, headers):
    """Make one call in a cluster in which every message passes the leader."""
    tasks, agents = Tasks(), {}

    def send(sender, to, message):
        assert "leader" in {sender, to}
        (agents[to].on_call if isinstance(message, Call) else agents[to].on_reply)(sender, message)

    async def serve(sender, call):
        if call.method == RELAY:
            return await relay(lambda one: one != "worker", agents["leader"], sender, call)
        return RpcResponse(200, call.headers, f"{call.method} {call.path}".encode(), 0)

    for name in (caller, "leader", "closed"):
        agents[name] = RemoteCalls(partial(send, name), serve, tasks, incarnation=1)
        agents[name].on_leader_changed("leader")
    agents[caller].needs_relay = lambda one: one == "closed"
    response = await agents[caller].ask(to, method, "id", headers)
    await tasks.close()
    return response


@pytest.mark.parametrize("method", [OUTPUT, CONTAINERS])
def test_a_replica_gets_the_response_of_a_member_that_only_the_leader_reaches(method):
    response = virtual_time.run(ask("replica", "closed", method, {"offset": "3"}))
    assert response == RpcResponse(200, {"offset": "3"}, f"{method} id".encode(), 0)


@pytest.mark.parametrize(("caller", "method"), [("worker", OUTPUT), ("replica", KEY), ("replica", RELAY)])
def test_the_leader_relays_nothing_for_a_worker_and_no_other_method(caller, method):
    assert virtual_time.run(ask(caller, "leader", RELAY, {"to": "closed", "method": method})).status == 503
