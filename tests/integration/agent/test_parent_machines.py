"""`meshcron run` starts an `--on-parent` child where its parent last ran."""

from __future__ import annotations

from tests.integration.agent.test_changes import agent
from tests.integration.cli.agent_cli import cli

__all__ = ["agent", "cli"]


def test_a_manual_run_of_the_child_needs_a_run_of_the_parent_or_a_machine(agent, cli):
    cli("add", "dump", "@manually", "--", "true")
    cli("add", "cleanup", "--parent", "dump", "--on-parent", "--when", "failure", "--", "echo cleaned")
    assert "meshcron run cleanup --on MACHINE" in cli("run", "cleanup", code=2).stderr
    cli("run", "dump", "--wait")
    assert "cleaned" in cli("run", "cleanup", "--wait").stdout
