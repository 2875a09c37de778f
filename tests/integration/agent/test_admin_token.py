"""The token `admin` of a new cluster, as docs/operating.md describes it."""

from __future__ import annotations

import pytest

from tests.integration.agent.real_agent import RealAgent, meshcron
from tests.unit.api.api_client import Client


@pytest.mark.slow
def test_the_admin_token_stays_revoked(agent: RealAgent) -> None:
    """A restart does not bring it back, and the command line works without it."""
    secret = (agent.folder / "admin.token").read_text().strip()
    assert Client(agent.client.port, secret)("GET", "/v1/tokens").status == 200
    assert meshcron("token", "rm", "admin", "--data-dir", agent.folder).returncode == 0
    agent.stop()
    agent.start()
    assert Client(agent.client.port, secret)("GET", "/v1/tokens").status == 401
    assert "admin" not in [token["name"] for token in agent.call("GET", "/v1/tokens")]
