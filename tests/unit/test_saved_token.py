"""The command line and the scripts send the token in ~/.config/meshcron/token only to this machine's agent."""

from __future__ import annotations

import os

import pytest

from meshcron import config
from meshcron.cli.base import local
from meshcron.cli.base.client import Client
from meshcron.cli.base.failures import Failure
from meshcron.text.values import Address
from tests.programs import needs
from tests.unit.test_port_owner import STRANGER, listen, real_port_owners
from tests.unit.test_scripts import run

__all__ = ["listen", "real_port_owners"]

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="gives sockets to other users"),
    pytest.mark.skipif(config.ROOT_DATA_DIR.exists(), reason="this machine has a data directory"),
    needs("curl"),
]


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "meshcron").mkdir()
    (saved := tmp_path / "meshcron/token").write_text("saved\n")
    saved.chmod(0o600)
    return saved


@pytest.fixture(params=["command", "script"])
def send(request, tmp_path, file):
    """A function that configures `http` and sends a request. It returns the error or ""."""

    def command(variables):
        try:
            Client(local.find(local.ConnectionOptions(None, None, None, variables))).get("/v1/jobs")
        except Failure as failure:
            return str(failure)
        return ""

    def script(variables):
        return run("api", "GET", "/v1/jobs", XDG_CONFIG_HOME=str(tmp_path), **variables).stderr

    def configured(http, **variables):
        (main := tmp_path / "meshcron.toml").write_text('http = "127.0.0.1:0"\nping_http = ""\n')
        (tmp_path / "conf.d").mkdir(exist_ok=True)
        (tmp_path / "conf.d/api.toml").write_text(f"# http = \"127.0.0.1:0\"\nhttp='{http}'  # moved\n")
        return (command if request.param == "command" else script)({"MESHCRON_CONFIG": str(main), **variables})

    return configured


def tokens(server):
    return [authorization for _, _, authorization, _ in server.requests]


@pytest.mark.parametrize(("bound", "host"), [("127.0.0.1", "0.0.0.0"), ("127.0.0.1", "localhost"), ("::1", "[::]")])
def test_the_configured_port_gets_the_token_without_a_variable(listen, send, bound, host):
    server = listen(0, bound)
    http = f"{host}:{server.server_port}"
    assert send(http) == send(http, MESHCRON_URL=f"localhost:{server.server_port}") == ""
    assert send(http, MESHCRON_TOKEN="given", MESHCRON_URL=str(Address(bound, server.server_port))) == ""
    assert tokens(server) == ["Bearer saved", "Bearer saved", "Bearer given"]


def test_another_address_gets_no_token(listen, send):
    agent, other = listen(0), listen(0)
    send(f"127.0.0.1:{agent.server_port}", MESHCRON_URL=f"http://127.0.0.1:{other.server_port}")
    assert (tokens(agent), any(tokens(other))) == ([], False)


def test_the_port_of_an_ordinary_user_gets_no_token_even_without_a_data_directory(listen, send):
    server = listen(STRANGER)
    error = send(f"127.0.0.1:{server.server_port}", SUDO_UID=str(STRANGER))
    assert error.rstrip().endswith(f"another user ({STRANGER}); ask an administrator to start the agent")
    assert server.requests == []


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o620])
def test_a_file_that_others_can_access_is_refused(listen, send, file, mode):
    server = listen(0)
    file.chmod(mode)
    assert f"other users can access the file; run chmod 600 {file}," in send(f"127.0.0.1:{server.server_port}")
    assert server.requests == []


@pytest.mark.parametrize("send", ["command"], indirect=True)
def test_a_listener_that_is_not_found_on_this_machine_gets_no_token(listen, send, monkeypatch):
    server = listen(0)
    monkeypatch.setattr(local, "server_uids", lambda _: (set(), set()))
    assert "no program on this machine listens" in send(f"127.0.0.1:{server.server_port}")
    assert server.requests == []


@pytest.mark.parametrize("send", ["command"], indirect=True)
def test_a_rejected_token_is_named(listen, send, file):
    server = listen(0)
    server.status = 401
    assert send(f"127.0.0.1:{server.server_port}").endswith(f"the token in {file}; ask an admin for a new one")
