"""A real HTTP server over a fake cluster, in a thread of its own, and clients of every role."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
import pytest

from meshcron.api.access.settings import ApiSettings, allowed_hosts
from meshcron.api.cluster.cluster_key import NoMachines
from meshcron.api.routes import make_app
from meshcron.api.server import ApiServer, serve
from meshcron.domain.rotation import KeyReport, MachineKey
from meshcron.service.forwarder import Forwarder
from tests.unit.api import described
from tests.unit.api.api_client import Client, Respond
from tests.unit.api.api_fake import NODE_ID, SECRETS, FakeCluster
from tests.unit.virtual_time import AdvanceableLoop

SETTINGS = ApiSettings(
    agent="agent1",
    node_id=NODE_ID,
    allowed_hosts=allowed_hosts(["127.0.0.1", "localhost", "agent1.lan", "::1"]),
    secrets_key=b"k" * 32,
)


@pytest.fixture(scope="session")
def loop() -> Iterator[AdvanceableLoop]:
    """An event loop that runs in its own thread."""
    running = AdvanceableLoop()
    thread = threading.Thread(target=running.run_forever)
    thread.start()
    yield running
    running.call_soon_threadsafe(running.stop)
    thread.join()
    running.close()


@pytest.fixture(autouse=True)
def answers_are_described(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each test also checks its answers against the OpenAPI document, unless its input is random."""
    if request.node.get_closest_marker("hypothesis"):
        return
    described.strict_document()  # now, and not while a test measures time or memory
    send = Client.__call__

    def checked(client: Client, method: str, path: str, *more: Any, **named: Any) -> Respond:
        answer = send(client, method, path, *more, **named)
        described.check(method, path, answer)
        return answer

    monkeypatch.setattr(Client, "__call__", checked)


@pytest.fixture
def cluster() -> FakeCluster:
    """The state behind the API."""
    return FakeCluster()


@pytest.fixture
def settings() -> ApiSettings:
    """What the API is told; a test module may override it."""
    return SETTINGS


Serve = Callable[..., int]
"""(settings, forwarder=None) -> port."""


class OneMachine(NoMachines):
    """In place of runtime/peers/key_rotation.py, which has its own tests."""

    async def machines(self) -> list[MachineKey]:
        return [MachineKey("agent1", KeyReport("0123456789abcdef", "/etc/meshcron/cluster.key"))]

    async def rotate(self, fingerprint: str, actor: str, request: str) -> str:
        return fingerprint[::-1]


async def some_backup():
    yield b"a backup"


@pytest.fixture
def start(loop: asyncio.AbstractEventLoop, cluster: FakeCluster) -> Iterator[Serve]:
    """Starts servers with given settings; answers their ports."""
    servers: list[ApiServer] = []

    async def listen(settings: ApiSettings, forwarder: Forwarder | None = None) -> int:
        app = make_app(
            cluster.service(),
            settings,
            wall_clock_us=lambda: cluster.wall_us,
            monotonic=lambda: cluster.monotonic_seconds,
            forwarder=forwarder,
            rotator=OneMachine(),
            try_receiver=cluster.try_receiver,
            backup=some_backup,
        )
        servers.append(serve(app, "127.0.0.1", 0))
        return servers[-1].port

    async def close() -> None:
        for server in servers:
            server.stop()
            await server.close_all_connections()

    yield lambda *args: asyncio.run_coroutine_threadsafe(listen(*args), loop).result(10)
    asyncio.run_coroutine_threadsafe(close(), loop).result(10)


@pytest.fixture
def port(start: Serve, settings: ApiSettings) -> int:
    """The port of a running server."""
    return start(settings)


@pytest.fixture
def admin(port: int) -> Client:
    """Somebody who may do everything."""
    return Client(port, SECRETS["admin"])


@pytest.fixture
def viewer(port: int) -> Client:
    """Somebody who may only look."""
    return Client(port, SECRETS["viewer"])


@pytest.fixture
def stranger(port: int) -> Client:
    """Somebody without a token."""
    return Client(port)


@pytest.fixture
def open_settings() -> ApiSettings:
    """Authentication off."""
    return msgspec.structs.replace(SETTINGS, auth_on=False)
