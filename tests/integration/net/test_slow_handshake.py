"""A handshake takes longer than the server allows. No client may report that as a wrong key."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, closing, suppress

import pytest

from meshcron.errors import StartRefused
from meshcron.formats.messages import Redeem
from meshcron.net.keys import new_curve_pair
from meshcron.net.probe import probe
from meshcron.net.redeem import InvitedClient
from meshcron.net.sockets.curve import SLOW
from meshcron.runtime.invitations import redemption
from tests.integration.net.net_stage import HOST, sample, until
from tests.integration.net.test_gate import gate, hello

pytestmark = pytest.mark.slow

DELAY_SECONDS = 0.7


async def forward(reader, writer):
    with closing(writer), suppress(ConnectionError):
        while chunk := await reader.read(4096):
            await asyncio.sleep(DELAY_SECONDS)
            writer.write(chunk)
        await asyncio.sleep(DELAY_SECONDS)


@asynccontextmanager
async def slow_link(port):
    """Yield the port of a proxy that delays all traffic to and from `port`."""
    connections = []

    async def relay(client_reader, client_writer):
        connections.append(asyncio.current_task())
        reader, writer = await asyncio.open_connection(HOST, port)
        await asyncio.gather(forward(client_reader, writer), forward(reader, client_writer))

    async with await asyncio.start_server(relay, HOST, 0) as proxy:
        yield proxy.sockets[0].getsockname()[1]
        await asyncio.gather(*connections)


async def test_a_probe_distinguishes_a_timeout_from_a_wrong_key():
    async with gate() as server, slow_link(server.port) as port:
        pair, key = server.client_keys
        assert await probe([HOST], server.port, pair, key) == "open"
        assert await probe([HOST], server.port, pair, new_curve_pair().public) == "wrong_key"
        assert await probe([HOST], port, pair, key) == "silent"


async def test_the_shorter_timeout_of_a_server_is_not_a_rejected_join_request():
    async with gate() as server, gate(timeouts=SLOW) as client, slow_link(server.port) as port:
        assert await client.request_join(HOST, port, hello()) is None
        assert not client.was_refused(HOST, port)


async def test_an_invitation_that_times_out_names_the_timing_setting(monkeypatch):
    async with gate() as server, slow_link(server.port) as port:
        client = InvitedClient(*server.client_keys)
        redeeming = asyncio.create_task(redemption.Redemption(client, sample(Redeem)).run([(HOST, port)]))
        await until(lambda: client.timed_out)
        monkeypatch.setattr(redemption, "TIMEOUT_SECONDS", 0)
        with pytest.raises(StartRefused, match='timed out; on a slow link, set timing = "slow"'):
            await redeeming
