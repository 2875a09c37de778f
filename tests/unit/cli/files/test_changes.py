"""The errors of `meshcron changes`. tests/integration/agent/test_changes.py runs it with a real agent."""

from __future__ import annotations

import pytest


@pytest.mark.parametrize("arguments", [("--revert",), ("--revert", "backup"), ("a", "b"), ("7", "--yes")])
def test_invalid_arguments_send_no_request(cli, agent, arguments):
    result = cli("changes", *arguments)
    assert (result.exit_code, "IDs of changes" in result.stderr, agent.requests) == (2, True, [])
