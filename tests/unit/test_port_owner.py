"""The command line and the scripts send a user's token only to a port that belongs to a trusted user."""

from __future__ import annotations

import os
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from http.server import HTTPServer
from pathlib import Path
from typing import Any

import pytest

from meshcron import config
from meshcron.cli.base import client, local
from meshcron.cli.base.client import Client, ConnectionFailure
from meshcron.cli.base.local import server_uids
from tests.programs import needs
from tests.unit.test_scripts import SCRIPTS, Handler, run

pytestmark = [pytest.mark.skipif(os.geteuid() != 0, reason="gives sockets to other users"), needs("curl")]

STRANGER, SERVICE = 54321, 54322
REFUSAL = f"belongs to another user ({STRANGER}); ask an administrator to start the agent"


class Server(HTTPServer):
    """A fake agent whose sockets belong to the user `uid`."""

    status, response = 200, "{}"

    def __init__(self, uid: int, host: str, port: int) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, port), Handler)
        self.requests: list[tuple[str, str, str, str]] = []
        os.fchown(self.fileno(), uid, -1)


Listen = Callable[..., Server]
Send = Callable[..., str]


@pytest.fixture(autouse=True)
def real_port_owners(monkeypatch):
    """Undo `unknown_port_owners` of conftest.py."""
    monkeypatch.setattr(local, "server_uids", server_uids)


@pytest.fixture
def listen() -> Iterator[Listen]:
    with ExitStack() as stack:

        def start(uid: int, host: str = "127.0.0.1", port: int = 0) -> Server:
            if ":" in host and not Path("/proc/net/if_inet6").exists():
                pytest.skip("needs IPv6")
            server = stack.enter_context(Server(uid, host, port))
            threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}).start()
            stack.callback(server.shutdown)
            return server

        yield start


@pytest.fixture
def environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """A token, and a data directory that belongs to SERVICE."""
    monkeypatch.setattr(config, "ROOT_DATA_DIR", tmp_path / "service")
    os.chown(tmp_path, SERVICE, -1)
    return {"MESHCRON_TOKEN": "secret", "MESHCRON_DATA_DIR": str(tmp_path)}


def client_of(url: str, environment: dict[str, str]) -> Client:
    return Client(local.find(local.ConnectionOptions(url, None, None, environment)))


@pytest.fixture(params=["command", "script"])
def send(request: pytest.FixtureRequest, environment: dict[str, str]) -> Send:
    """A function that sends a request, and returns the error or ""."""

    def command(url: str, **more: str) -> str:
        try:
            client_of(url, environment | more).get("/v1/jobs")
        except ConnectionFailure as failure:
            return str(failure)
        return ""

    def script(url: str, **more: str) -> str:
        done = run("api", "GET", "/v1/jobs", MESHCRON_URL=url, **environment | more)
        assert done.returncode == (4 if done.stderr else 0)
        return done.stderr

    return command if request.param == "command" else script


@pytest.mark.parametrize(
    ("bound", "host"),
    [
        ("127.0.0.1", "127.0.0.1"),
        ("127.0.0.1", "localhost"),
        ("127.0.0.1", "0.0.0.0"),
        ("127.0.1.1", "127.0.1.1"),
        ("::1", "[::1]"),
        ("::ffff:127.0.0.1", "127.0.0.1"),
    ],
)
@pytest.mark.parametrize("uid", [0, SERVICE, STRANGER])
def test_only_a_trusted_user_gets_the_token(listen: Listen, send: Send, bound: str, host: str, uid: int) -> None:
    server = listen(uid, bound)
    error = send(f"http://{host}:{server.server_port}")
    if uid == STRANGER:
        assert (REFUSAL in error, server.requests) == (True, [])
    else:
        assert (error, server.requests) == ("", [("GET", "/v1/jobs", "Bearer secret", "")])


def test_the_other_address_of_localhost_gets_no_token(listen: Listen, send: Send) -> None:
    port = listen(0).server_port
    stranger = listen(STRANGER, "::1", port)
    assert send(f"http://127.0.0.1:{port}") == ""
    send(f"http://localhost:{port}")
    assert stranger.requests == []


def test_the_tunnel_of_the_user_who_called_sudo_gets_the_token(listen: Listen, send: Send) -> None:
    assert send(f"http://127.0.0.1:{listen(STRANGER).server_port}", SUDO_UID=str(STRANGER)) == ""


@pytest.mark.skipif(config.ROOT_DATA_DIR.exists(), reason="this machine has a data directory")
def test_without_a_data_directory_anybody_may_listen(listen: Listen, send: Send) -> None:
    assert send(f"http://127.0.0.1:{listen(STRANGER).server_port}", MESHCRON_DATA_DIR="/nonexistent") == ""


def test_the_directory_of_the_service_counts_too(environment: dict[str, str]) -> None:
    config.ROOT_DATA_DIR.mkdir()
    os.chown(config.ROOT_DATA_DIR, SERVICE, -1)
    may_listen = client_of("127.0.0.1:1", environment | {"MESHCRON_DATA_DIR": "/nonexistent"}).endpoint.may_listen
    assert may_listen
    assert (may_listen(SERVICE), may_listen(STRANGER)) == (True, False)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_closing_the_listener_does_not_hide_who_has_accepted(
    environment: dict[str, str], listen: Listen, monkeypatch: pytest.MonkeyPatch, is_replaced: bool
) -> None:
    """If the agent has taken the port back in the meantime, it gets the request on a new connection."""
    listener = socket.create_server(("127.0.0.1", 0))
    accepted: list[socket.socket] = []
    port = listener.getsockname()[1]

    def after_accept(connection: socket.socket) -> Any:
        if not accepted:
            with listener:
                accepted.append(listener.accept()[0])
            os.fchown(accepted[0].fileno(), STRANGER, -1)
            if is_replaced:
                listen(0, port=port)
        return server_uids(connection)

    monkeypatch.setattr(local, "server_uids", after_accept)
    monkeypatch.setattr(client, "RESPONSE_SECONDS", 5.0)
    api = client_of(f"127.0.0.1:{port}", environment)
    if is_replaced:
        assert api.get("/v1/jobs") == {}
    else:
        with pytest.raises(ConnectionFailure, match="belongs to another user"):
            api.get("/v1/jobs")
    with accepted[0]:
        assert accepted[0].recv(1) == b""


def test_job_run_waits_if_nothing_listens(environment: dict[str, str]) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{unused.getsockname()[1]}"
        env = environment | {"PATH": os.environ["PATH"], "MESHCRON_URL": url}
        with subprocess.Popen([SCRIPTS / "job-run", "--wait", "a"], env=env, stderr=subprocess.PIPE, text=True) as job:
            assert job.stderr
            first, second = job.stderr.readline(), job.stderr.readline()
            job.kill()
    assert (first.startswith(f"no agent is running at {url};"), "retrying" in second) == (True, True)
