"""The errors of `meshcron changes`. tests/integration/agent/test_changes.py runs it with a real agent."""

from __future__ import annotations

import pytest

from tests.unit.cli.conftest import refused


@pytest.mark.parametrize("arguments", [("--revert",), ("--revert", "backup"), ("a", "b"), ("7", "--yes")])
def test_invalid_arguments_send_no_request(cli, agent, arguments):
    result = cli("changes", *arguments)
    assert (result.exit_code, "IDs of changes" in result.stderr, agent.requests) == (2, True, [])


@pytest.mark.parametrize("arguments", [(), ("--revert", "7")])
def test_an_agent_without_the_routes_needs_an_upgrade(cli, agent, arguments):
    for method, path in (("GET", "/v1/changes"), ("POST", "/v1/changes/7/revert")):
        agent.will_respond(method, path, refused(404, "no_such_path", "this path does not exist"))
    result = cli("changes", *arguments)
    assert (result.exit_code, "upgrade meshcron" in result.stderr) == (2, True)
