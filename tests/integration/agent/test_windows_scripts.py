"""A script that was saved on Windows, through the command line and the API of a real agent."""

import pytest

from tests.integration.agent.test_changes import agent
from tests.integration.cli.agent_cli import cli

__all__ = ["agent", "cli"]


def from_windows(script):
    """The script as `"$(cat FILE)"` passes it on."""
    return "\ufeff" + script.replace("\n", "\r\n").removesuffix("\n")


def test_the_command_and_the_condition_of_a_job_work_as_in_clean_files(cli, tmp_path):
    (tmp_path / "backup.sql").write_text("old\n")
    condition = "\ufefftest -e backup.sql"
    options = ("--all", "--cwd", str(tmp_path), "--only-if", condition)
    cli("add", "backup", "@manually", *options, "--", from_windows("echo new >backup.new\nmv backup.new backup.sql\n"))
    cli("run", "backup", "--wait")
    assert {file.name: file.read_bytes() for file in tmp_path.iterdir()} == {"backup.sql": b"new\n"}


@pytest.mark.parametrize(
    ("script", "count"), [('#!/bin/sh\nflock -n "$0" true\n', 1), ("#!/usr/bin/python3\nprint(1 | 2)\n", 0)]
)
def test_the_advice_is_that_for_a_clean_file(agent, script, count):
    clean, saved = (
        agent.add("advised", text, shell=True).get("warnings", []) for text in (script, from_windows(script))
    )
    assert (saved, len(clean)) == (clean, count)
