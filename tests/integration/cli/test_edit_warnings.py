"""Warnings about a job that a real agent has saved."""

from __future__ import annotations

import json
import time

import pytest

from tests.integration.agent.conftest import agent
from tests.integration.agent.real_agent import until_there, wait_for
from tests.integration.cli.agent_cli import cli

__all__ = ["agent", "cli"]

pytestmark = pytest.mark.slow

DISPATCHED = "was already dispatched, so it starts with the previous definition"


def test_an_edit_of_a_job_whose_run_is_dispatched(agent, cli, tmp_path):
    """The run waits for the only slot, so it stays dispatched for as long as the test needs."""
    agent.stop()
    agent.start("--slots", "1")
    agent.add("blocker", until_there(tmp_path / "go"))
    cli("run", "blocker")
    wait_for(lambda: [one for one in agent.executions("blocker") if one["status"] == "running"], "the slot")
    agent.add("job", "echo old", time.strftime("@at %Y-%m-%dT%H:%M:%SZ", time.gmtime()))
    wait_for(lambda: agent.executions("job"), "the dispatch")
    file = tmp_path / "job.json"
    file.write_text(json.dumps({"name": "job", "schedule": "@manually", "command": "echo applied"}))

    assert DISPATCHED not in cli("set", "job", "--", "echo old").stderr
    assert DISPATCHED in cli("set", "job", "--", "echo new").stderr
    assert DISPATCHED in cli("add", "job", "@daily", "--replace", "--", "echo replaced").stderr
    assert DISPATCHED in cli("apply", "-f", str(file)).stderr
    assert DISPATCHED not in cli("set", "blocker", "--", "true").stderr  # it has started

    (tmp_path / "go").touch()
    wait_for(lambda: agent.executions("job")[0]["status"] == "success", "the run")
    assert cli("output", "job").stdout == "old\n"
    assert DISPATCHED not in cli("set", "job", "--", "echo newer").stderr


def test_a_name_with_an_invisible_character(agent, cli, tmp_path):
    warning = '"backup" contains the invisible character U+3164 (hangul filler)'
    file = tmp_path / "job.json"
    file.write_text(json.dumps({"name": "\u3164backup", "schedule": "@manually", "command": "true"}))
    assert cli("add", "backup\u3164", "@manually", "--", "true").stderr.count(warning) == 1
    assert cli("apply", "-f", str(file)).stderr.count(warning) == 1
    assert warning in cli("token", "add", "backup\u3164", "--role", "viewer").stderr
    assert agent.jobs() == ["backup\u3164", "\u3164backup"]
