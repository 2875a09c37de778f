"""The description of a job on a real agent: in `show`, in the search and in files."""

from __future__ import annotations

from tests.integration.agent.conftest import agent
from tests.integration.cli.agent_cli import cli

__all__ = ["agent", "cli"]

NOTES = "Copies the <b>Photos</b>.\rFake\u202e line\n\nIf it fails, plug in the disk."


def test_the_description_of_a_job_can_be_shown_and_searched_and_exported(cli, tmp_path):
    """The description of a job appears in `show` without control characters, and survives export and apply. `ls`
    searches the descriptions of both jobs and monitors."""
    cli("add", "a", "@daily", "--description", NOTES, "--", "true")
    cli("add", "b", "@daily", "--", "true")
    cli("monitor", "add", "router", "@daily", "--description", "Saves photos of the LEDs")
    line = cli("show", "a").stdout.split("\n")[1]
    shown = "Copies the <b>Photos</b>. Fake\ufffd line  If it fails, plug in the disk."
    assert line.split(maxsplit=1) == ["description", shown]
    assert [row.split()[0] for row in cli("ls", "photos").stdout.splitlines()[1:]] == ["a", "router"]
    file = tmp_path / "jobs.yaml"
    file.write_text(cli("export").stdout)
    cli("set", "a", "--clear", "description")
    assert "description" not in cli("show", "a").stdout
    cli("apply", str(file))
    assert cli("export").stdout == file.read_text()


def test_a_description_that_cannot_be_saved_is_refused(cli):
    cli("add", "a", "@daily", "--description", "kept", "--", "true")
    before = cli("export").stdout
    for command in ("add b @daily true", "monitor add b @daily", "set a --retries 1"):
        assert "description: " in cli(*command.split(), "--description", "x" * 2001, code=2).stderr
    assert cli("export").stdout == before
