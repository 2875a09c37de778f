"""The gate, or join port, responds only to members and to holders of the cluster key (faults 36-38)."""

from __future__ import annotations

import asyncio
import random
import secrets
import socket
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial

import msgspec
import pytest
import zmq
from structlog.testing import capture_logs

from meshcron.errors import StartRefused
from meshcron.formats.messages import GateMessage, Hello, MemberInfo, Profile, Refused, Wait, Welcome
from meshcron.net import gate as module
from meshcron.net.address import endpoint
from meshcron.net.codec import ALL, Header, encode
from meshcron.net.gate import Gate
from meshcron.net.join_connection import JoinConnection
from meshcron.net.keys import GATE, GATE_CLIENT, ClusterKey, CurvePair, new_curve_pair
from meshcron.net.sockets.curve import LAN, SocketTimeouts, harden
from meshcron.runtime.processes.host.agent_limits import raise_limit
from tests.integration.net.net_stage import CLUSTER, DEADLINE_SECONDS, HOST, inspected, linked, sample, stations, until
from tests.integration.net.strangers import CUT_SECONDS, busy, calling, closed, noises
from tests.stalls import Stalls

KEY = ClusterKey(secrets.token_bytes(32))
OTHER_KEY = ClusterKey(secrets.token_bytes(32))

SUSPICION_SECONDS = 1.0
"""Four heartbeats: after this much silence, an agent suspects that its peer is dead."""


def hello(node_id: str = "n") -> Hello:
    return sample(Hello, profile=sample(Profile, node_id=node_id))


def welcome(to: Hello, members: int = 1) -> Welcome:
    infos = tuple(
        sample(MemberInfo, node_id=f"{to.profile.node_id}{n}", name="m" * 30, public_key="k" * 40)
        for n in range(members)
    )
    return sample(Welcome, cluster=CLUSTER, generation=3, members=infos)


@asynccontextmanager
async def gate(
    on_join_request: Callable[[Hello], GateMessage | None] = welcome,
    key: ClusterKey | None = KEY,
    pair: CurvePair | None = None,
    gate_key: bytes = b"",
    timeouts: SocketTimeouts = LAN,
) -> AsyncIterator[Gate]:
    pair = pair or new_curve_pair()
    made = Gate(
        key=key, pair=pair, bind=HOST, port=0, on_join_request=on_join_request, gate_key=gate_key, timeouts=timeouts
    )
    made.start()
    try:
        yield made
    finally:
        await made.close()


async def test_after_a_key_rotation_only_the_new_key_works_at_the_gate() -> None:
    """The old key fails for both incoming and outgoing join requests, including a request that was in flight during the
    rotation."""
    async with gate() as rotated, gate() as old, gate(key=OTHER_KEY) as new:
        pending = asyncio.create_task(rotated.request_join(HOST, old.port, hello()))
        await asyncio.sleep(0)
        rotated.change_key(OTHER_KEY)
        assert await pending is None
        assert await new.request_join(HOST, rotated.port, hello()) == welcome(hello())
        assert await rotated.request_join(HOST, new.port, hello()) == welcome(hello())
        assert await old.request_join(HOST, rotated.port, hello()) is None
        assert await rotated.request_join(HOST, old.port, hello()) is None
        assert (old.was_refused(HOST, rotated.port), rotated.was_refused(HOST, old.port)) == (True, True)


@pytest.mark.slow
async def test_the_port_for_traffic_between_members_ignores_join_requests_from_strangers() -> None:
    """A member gets a response if its join request names its own public key. An agent that has only the cluster key
    gets none on this port."""
    async with stations("ab") as (a, b), gate(pair=b.pair) as member, gate() as stranger:
        a.transport._on_join_request, a.transport._kinds = lambda asked, _address: welcome(asked), ALL
        own = sample(Hello, profile=sample(Profile, public_key=b.pair.public.decode()))
        attempts = [(member, own), (member, hello()), (stranger, own)]
        where = HOST, a.transport.mesh_port, a.pair.public.decode()
        responses = await asyncio.gather(*(who.request_join_at_member(*where, what) for who, what in attempts))
        assert responses == [welcome(own), None, None]


async def test_join_requests_with_the_cluster_key_get_a_response() -> None:
    """Each of fifty concurrent join requests gets its own response."""
    timeouts = SocketTimeouts(connect_ms=20_000, handshake_ms=20_000, silence_ms=20_000)  # the machine may be busy
    async with gate(timeouts=timeouts) as server, gate(timeouts=timeouts) as client:
        asked = [hello(f"n{number}") for number in range(50)]
        responses = await asyncio.gather(*(client.request_join(HOST, server.port, each) for each in asked))
        assert responses == [welcome(each) for each in asked]
        assert client.counters == server.counters
        assert server.counters.refused == 0


@pytest.mark.parametrize(
    "response",
    [
        Refused("the name is in use"),
        sample(Wait, why="forming"),
        sample(Welcome, cluster=CLUSTER, generation=2**40),
    ],
    ids=lambda response: type(response).__name__,
)
async def test_each_kind_of_response_to_a_join_request_reaches_the_joining_agent(response: GateMessage) -> None:
    async with gate(lambda _hello: response) as server, gate() as client:
        assert await client.request_join(HOST, server.port, hello()) == response


async def test_a_welcome_message_can_list_a_thousand_members() -> None:
    response = welcome(hello(), 1000)  # built before the join request, whose timeout would count this time
    async with gate(lambda _hello: response) as server, gate() as client:
        assert await client.request_join(HOST, server.port, hello()) == response


async def test_a_rejected_key_is_distinguished_from_an_unreachable_host(stalls: Stalls) -> None:
    """Every failed join request returns None, but only a rejected key increases the counter `another_key`."""
    async with gate() as server, gate(key=OTHER_KEY, timeouts=SocketTimeouts(handshake_ms=1000)) as client:
        with stalls.at_most(1.0, "the refusal"):
            assert await client.request_join(HOST, server.port, hello()) is None
        assert client.counters.another_key == 1
        assert server.counters.refused >= 1
        with socket.socket() as unused:
            unused.bind((HOST, 0))
            assert await client.request_join(HOST, unused.getsockname()[1], hello()) is None
        assert client.counters.another_key == 1
        with pytest.MonkeyPatch.context() as patch:  # only addresses resolve, so no DNS query is sent
            loop = asyncio.get_running_loop()
            patch.setattr(loop, "getaddrinfo", partial(loop.getaddrinfo, flags=socket.AI_NUMERICHOST))
            for host in ("", "a" * 500, "no.such.host.invalid"):
                assert await client.request_join(host, 1, hello()) is None
        assert await client.request_join(HOST, 0, hello()) is None
        assert await client.request_join(HOST, 70_000, hello()) is None


async def test_a_join_request_without_a_response_times_out() -> None:
    """If the gate sends no response, the request returns None, and no error is counted."""
    async with gate(lambda _hello: None) as server, gate(timeouts=SocketTimeouts(handshake_ms=100)) as client:
        assert await client.request_join(HOST, server.port, hello()) is None
        assert client.counters == module.GateCounters()


async def test_a_member_can_send_join_requests_with_its_own_key() -> None:
    """A member that lacks the cluster key authenticates at a gate with its own key pair. The gate ignores such a
    request if it names another agent, or if the member has been removed."""
    node = new_curve_pair()
    gates = KEY.curve_pair(GATE).public
    own = sample(Hello, profile=sample(Profile, node_id="n", public_key=node.public.decode()))
    async with gate() as server, gate(key=None, pair=node, gate_key=gates) as client:
        assert client.port == 0
        assert await client.request_join(HOST, server.port, own) is None
        assert client.counters.another_key == 1
        server.set_members([new_curve_pair().public.decode(), node.public.decode()])
        assert await client.request_join(HOST, server.port, own) == welcome(own)
        with capture_logs() as lines:
            assert await client.request_join(HOST, server.port, hello("a friend")) is None
        assert [line["event"] for line in lines] == [
            "ignored join requests that use a member's key but name another agent"
        ]
        assert server.counters.uninvited == 1
        server.set_members([])
        assert await client.request_join(HOST, server.port, own) is None
    async with gate(key=None, pair=node) as client:
        assert await client.request_join(HOST, 1, own) is None


async def test_the_gate_ignores_a_removed_member_that_is_still_connected() -> None:
    """The connection was authenticated before the member was removed. Its later requests get no response (fault 39)."""
    node = new_curve_pair()
    own = sample(Hello, profile=sample(Profile, node_id="n", public_key=node.public.decode()))
    async with gate() as server:
        server.set_members([node.public.decode()])
        context = zmq.Context()
        raw = context.socket(zmq.DEALER)
        harden(raw, node, KEY.curve_pair(GATE).public)
        raw.connect(endpoint(HOST, server.port))
        try:
            raw.send_multipart(encode(Header("", 0), own))
            await until(lambda: raw.poll(0))
            raw.recv_multipart()
            server.set_members([])
            raw.send_multipart(encode(Header("", 0), own))
            await until(lambda: server.counters.uninvited == 1)
            assert not raw.poll(0)
        finally:
            context.destroy(linger=0)


async def test_a_rejected_cluster_key_is_logged_once_for_each_gate() -> None:
    """The joining agent logs one readable message for each gate that rejects its key, however often it retries."""
    async with gate() as server, gate() as second, gate(key=OTHER_KEY) as client:
        with capture_logs() as lines:
            for _ in range(5):
                assert await client.request_join(HOST, server.port, hello()) is None
            for _ in range(module.REJECTIONS_THRESHOLD):
                assert await client.request_join(HOST, second.port, hello()) is None
        messages = [line["event"] for line in lines if "does not accept" in line["event"]]
        assert messages == [
            f"the agent at {HOST}:{port} does not accept this cluster key; it may belong to another cluster"
            for port in (server.port, second.port)
        ]
        assert client.counters.another_key == 8


@pytest.mark.slow
async def test_a_handshake_timeout_is_not_reported_as_a_wrong_cluster_key() -> None:
    """The test simulates two overloaded machines. The gate never completes the handshake, and the joining agent's event
    loop is blocked while ZeroMQ's handshake timeout expires."""
    async with gate(timeouts=SocketTimeouts(handshake_ms=100)) as client:
        with socket.create_server((HOST, 0)) as overloaded, capture_logs() as lines:
            port = overloaded.getsockname()[1]
            for _ in range(module.REJECTIONS_THRESHOLD):
                connection = JoinConnection(client._context, *client.client_keys, client._timeouts)
                assert await connection.ask(HOST, port, hello()) is None
                assert not connection.refused
                asyncio.get_running_loop().call_later(0.02, time.sleep, 0.15)
                assert await client.request_join(HOST, port, hello()) is None
        assert (lines, client.counters.another_key, client.refused_at(HOST, port)) == ([], 0, False)


async def test_one_dropped_handshake_is_not_reported_as_a_wrong_cluster_key() -> None:
    """A gate rejects a wrong key by closing the connection, but an agent that is shutting down closes connections too.
    One closed connection therefore causes no warning about the key."""
    async with (
        await asyncio.start_server(lambda _reader, writer: writer.close(), HOST, 0) as stopping,
        gate() as client,
    ):
        with capture_logs() as lines:
            assert await client.request_join(HOST, stopping.sockets[0].getsockname()[1], hello()) is None
        assert lines == []


async def test_a_join_request_resolves_a_host_name() -> None:
    async with gate() as server, gate() as client:
        assert await client.request_join("localhost", server.port, hello()) == welcome(hello())


async def test_an_unresolvable_join_host_is_logged_once() -> None:
    """A mistyped name in `--join` is logged once, however often it is tried. A host that merely does not respond is not
    logged."""
    async with gate() as client:
        with capture_logs() as lines:
            for _ in range(3):
                assert await client.request_join("nowhere..invalid", 7, hello()) is None
            assert await client.request_join(HOST, 7, hello()) is None
    assert [(line["event"], line["sender"], "why" in line) for line in lines] == [
        (module.NO_ADDRESS, "nowhere..invalid", True)
    ]
    assert "--join" in module.NO_ADDRESS


async def test_the_gate_drops_malformed_join_requests() -> None:
    """Malformed requests from a holder of the cluster key are counted and logged once, and the gate keeps working."""
    async with gate() as server, gate() as client:
        context = zmq.Context()
        raw = context.socket(zmq.DEALER)
        harden(raw, KEY.curve_pair(GATE_CLIENT), KEY.curve_pair(GATE).public)
        raw.connect(endpoint(HOST, server.port))
        try:
            with capture_logs() as lines:
                for frames in ([b""], [b"{}"], [b"x"] * 9000, [b'{"v":1,"type":"run"}'], [b"\xff" * 1000]):
                    raw.send_multipart(frames)
                await until(lambda: server.counters.malformed == 5)
            assert [line["sender"] for line in lines if line["event"] == "malformed join request"] == [HOST]
            assert await client.request_join(HOST, server.port, hello()) == welcome(hello())
        finally:
            context.destroy(linger=0)


async def test_a_malformed_response_to_a_join_request_is_dropped() -> None:
    """A server with the cluster key sends invalid responses. Each is counted, and the join request returns None."""
    async with gate() as client:
        context = zmq.Context()
        raw = context.socket(zmq.ROUTER)
        harden(raw, KEY.curve_pair(GATE))
        raw.setsockopt(zmq.ZAP_ENFORCE_DOMAIN, 0)
        port = raw.bind_to_random_port(f"tcp://{HOST}")
        try:
            for nonsense in (b"{}", b"", msgspec.json.encode({"type": "hello"})):
                before = client.counters.malformed
                asking = asyncio.create_task(client.request_join(HOST, port, hello()))
                await until(lambda: raw.poll(0))
                raw.send_multipart([raw.recv_multipart()[0], nonsense])
                assert await asking is None
                assert client.counters.malformed == before + 1
        finally:
            context.destroy(linger=0)


async def test_gate_sockets_use_curve_encryption_and_zap_authentication() -> None:
    """The test inspects the listening sockets of two gates, and the socket that sends a join request. Each gate has its
    own ZeroMQ context."""
    seen: list[int] = []

    def on_join_request(who: Hello) -> GateMessage:
        for context in (server._context, client._context):
            seen.extend(inspected(context))
        return welcome(who)

    async with gate(on_join_request) as server, gate() as client:
        await client.request_join(HOST, server.port, hello())
        assert sorted(seen) == sorted([zmq.ROUTER, zmq.ROUTER, zmq.DEALER])
        assert server._context is not client._context


async def test_garbage_connections_do_not_disturb_the_gate() -> None:
    """Join requests succeed while other connections repeatedly send bytes that are not a valid handshake."""
    rng = random.Random(7)
    async with gate() as server, gate() as client:
        for _ in range(10):
            callers = []
            for noise in noises(rng):
                caller = socket.create_connection((HOST, server.port), timeout=DEADLINE_SECONDS)
                caller.send(noise)
                callers.append(caller)
            assert await client.request_join(HOST, server.port, hello()) == welcome(hello())
            for caller in callers:
                caller.close()
        assert server.counters.malformed == 0


async def test_half_open_connections_do_not_block_join_requests() -> None:
    """A join request succeeds beside five hundred idle connections, which are closed after the handshake timeout."""
    async with gate() as server, gate() as client:
        callers = [socket.create_connection((HOST, server.port), timeout=DEADLINE_SECONDS) for _ in range(500)]
        try:
            began = time.monotonic()
            assert await client.request_join(HOST, server.port, hello()) == welcome(hello())
            print(f"answered behind 500 half-open connections after {time.monotonic() - began:.3f} s")
            for caller in callers:
                caller.setblocking(False)
            await until(lambda: all(map(closed, callers)))
            await until(lambda: not server._open)
        finally:
            for caller in callers:
                caller.close()
        assert server.counters.shut == 0


async def test_37_a_flooded_gate_does_not_disturb_messages_between_members(stalls: Stalls) -> None:
    """Two members keep exchanging messages while the gate accepts, and later closes, as many idle connections as it
    allows."""
    raise_limit()
    async with gate() as server, stations("ab") as (a, b), busy(a, b, stalls, SUSPICION_SECONDS) as took:
        async with calling(server.port, module.CONNECTIONS_MAX - 1) as output:
            await output.readline()
            talked = len(took)
            await asyncio.wait_for(output.readline(), CUT_SECONDS)
        print(f"a message took {max(took):.3f} s at most, of {len(took)}")
        assert len(took) > talked
        assert linked(a, b)
        assert server.counters.shut == 0


async def test_the_gate_closes_briefly_when_it_has_too_many_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    """Above CONNECTIONS_MAX the gate stops listening, so that the agent does not run out of file descriptors. It then
    reopens and answers join requests."""
    monkeypatch.setattr(module, "CONNECTIONS_MAX", 50)
    async with gate() as server, gate() as client:
        callers = [socket.create_connection((HOST, server.port), timeout=DEADLINE_SECONDS) for _ in range(100)]
        await until(lambda: server.counters.shut)
        await until(lambda: not listening(server.port))
        for caller in callers:
            caller.close()
        await until(lambda: listening(server.port))
        await until(lambda: len(server._open) < 50)
        responses = [await client.request_join(HOST, server.port, hello()) for _ in range(5)]
        assert welcome(hello()) in responses


def listening(port: int) -> bool:
    with socket.socket() as caller:
        return caller.connect_ex((HOST, port)) == 0


async def test_the_error_for_a_gate_port_in_use_names_the_option_that_changes_the_port() -> None:
    async with gate() as server:
        second = Gate(key=KEY, pair=new_curve_pair(), bind=HOST, port=server.port, on_join_request=welcome)
        with pytest.raises(StartRefused, match=f"gate-port {server.port} on {HOST}: .*--gate-port"):
            second.start()


@pytest.mark.parametrize("bind", ["192.0.2.99", "2001:db8::99"])
async def test_the_gate_binds_an_address_that_the_machine_does_not_have_yet(bind: str) -> None:
    """A gate is bound to an address that the machine does not have yet. It owns the port at once, so a second gate on
    the same address and port fails to start."""
    first = Gate(key=KEY, pair=new_curve_pair(), bind=bind, port=0, on_join_request=welcome)
    first.start()
    try:
        # The gate keeps its port after the cluster key changes.
        first.change_key(KEY)
        async with asyncio.timeout(20):
            while not first._listener.listening:  # noqa: ASYNC110 - it has no event
                await asyncio.sleep(0.01)
        with pytest.raises(StartRefused, match="another process uses this port"):
            Gate(key=KEY, pair=new_curve_pair(), bind=bind, port=first.port, on_join_request=welcome).start()
    finally:
        await first.close()


async def test_the_gate_works_on_an_ipv6_address() -> None:
    bind = "::1"
    made = Gate(key=KEY, pair=new_curve_pair(), bind=bind, port=0, on_join_request=welcome)
    made.start()
    try:
        async with gate() as client:
            assert await client.request_join(bind, made.port, hello()) == welcome(hello())
    finally:
        await made.close()
