"""Revoked `admin` and local tokens of a real agent stay revoked, as docs/security.md describes."""

from __future__ import annotations

from urllib.parse import urlsplit

import pytest

from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import RealAgent, meshcron
from tests.unit.api.api_client import Client


@pytest.mark.slow
def test_the_admin_token_stays_revoked(agent: RealAgent) -> None:
    """The command line can revoke the token `admin`, and a restart of the agent does not recreate it."""
    secret = (agent.directory / "admin.token").read_text().strip()
    assert Client(agent.client.port, secret)("GET", "/v1/tokens").status == 200
    assert meshcron("token", "rm", "admin", "--data-dir", agent.directory).returncode == 0
    agent.stop()
    agent.start()
    assert Client(agent.client.port, secret)("GET", "/v1/tokens").status == 401
    assert "admin" not in [token["name"] for token in agent.call("GET", "/v1/tokens")]


@pytest.mark.slow
def test_a_restart_does_not_bring_back_a_revoked_local_token(agent: RealAgent) -> None:
    """A token is revoked, but is still in the file `local.token` when the agent restarts, as after a crash. The token
    must stay invalid, and so must a browser session that was opened with it."""
    secret, file = agent.token, agent.directory / "local.token"
    link = urlsplit(meshcron("ui", "--data-dir", agent.directory, DISPLAY="", BROWSER="true").stdout.split()[-1])
    cookie = Client(agent.client.port)("GET", f"{link.path}?{link.query}").headers["Set-Cookie"].partition(";")[0]

    def statuses() -> tuple[int, int]:
        session = Client(agent.client.port)("GET", "/v1/jobs", headers={"Cookie": cookie})
        return Client(agent.client.port, secret)("GET", "/v1/jobs").status, session.status

    assert statuses() == (200, 200)
    agent.call("DELETE", f"/v1/tokens/local-{agent.call('GET', '/v1/members')[0]['id'][:12]}")
    agent.stop()
    file.write_text(secret)
    agent.start()
    assert statuses() == (401, 401)
    # The command line still works.
    assert meshcron("ls", "--data-dir", agent.directory).returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize("with_file", [False, True])
def test_a_key_rotation_revokes_the_initial_admin_token_and_no_other(agent: RealAgent, tmp_path, with_file) -> None:
    initial, local = agent.directory / "admin.token", ("--data-dir", agent.directory)
    added = agent.call("POST", "/v1/tokens", {"name": "ops", "role": "admin"})["token"]
    secrets = initial.read_text().strip(), added, agent.token
    cli("key", "new", "--file", tmp_path / "new.key")
    rotate = ("key", "rotate", *(("--file", tmp_path / "new.key") if with_file else ()))

    def invitations() -> list[int]:
        return [Client(agent.client.port, secret)("POST", "/v1/invitations", {}).status for secret in secrets]

    # A user whose only token is the initial one must not lock themselves out.
    fingerprint = agent.call("GET", "/v1/cluster-key")["fingerprint"]
    assert "meshcron token add NAME --role admin" in cli(*rotate, "--url", agent.url, "--token-file", initial, code=2)
    assert agent.client("POST", "/v1/cluster-key/rotate", {"fingerprint": "0" * 16}).status == 409
    assert (invitations(), agent.call("GET", "/v1/cluster-key")["fingerprint"]) == ([201, 201, 201], fingerprint)

    assert ["Revoked the initial admin token" in cli(*rotate, *local) for _ in range(2)] == [True, False]
    assert invitations() == [401, 201, 201]
