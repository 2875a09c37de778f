"""The names that the user docs of the last release show keep working, because programs rely on them."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import click
import pytest

from meshcron.cli.root import root
from tests.integration.agent.real_agent import ROOT
from tests.programs import needs
from tests.released.interface import options_in
from tests.released.releases import LAST_RELEASE, RELEASED

RECORD = RELEASED / f"interface-{LAST_RELEASE}.json"


def check(record: Path) -> subprocess.CompletedProcess[str]:
    """Compare the current build with the documented part of a recorded interface."""
    meshcron = Path(sys.executable).with_name("meshcron")
    args = [sys.executable, RELEASED / "interface.py", "check-documented", meshcron, ROOT, record]
    return subprocess.run(args, capture_output=True, text=True, check=False)


def command(command_name: str) -> click.Command:
    """The current command with this name, such as "token add"."""
    found: click.Command = root
    for part in command_name.split():
        assert isinstance(found, click.Group)
        inner = found.get_command(click.Context(found), part)
        assert inner is not None, f"meshcron {command_name} is gone"
        found = inner
    return found


def test_every_documented_command_keeps_its_options() -> None:
    """This test is a fast subset of `interface.py check-documented`."""
    for command_name, options in json.loads(RECORD.read_text())["documented"]["commands"].items():
        known = command(command_name)
        today = {name for option in known.params for name in [*option.opts, *option.secondary_opts]}
        assert set(options) - {"-h", "--help", "--help-all", "--version"} <= today, f"meshcron {command_name}"


def test_the_interface_check_ignores_an_option_that_a_help_text_only_mentions_in_prose() -> None:
    text = "Usage: meshcron run [OPTIONS]\n\n  It ends with 0 after\n  --otherwise skip.\n\nOptions:\n  --wait  Wait.\n"
    assert options_in(text) == ["--wait"]


@pytest.mark.slow
@pytest.mark.nightly
@needs("curl")
def test_the_current_build_keeps_the_documented_interface_of_the_last_release() -> None:
    """This also starts the program for each command."""
    done = check(RECORD)
    assert (done.stdout.partition(":")[0], done.returncode) == ("all that is documented is there", 0), done


@pytest.mark.slow
@needs("curl")
def test_the_interface_check_reports_only_the_items_that_were_never_there(tmp_path: Path) -> None:
    """The record gets one such item of each kind. Its own commands are left to the test of their options."""
    record = json.loads(RECORD.read_text())["documented"]
    record["commands"] = {"": record["commands"][""], "nowhere": [], "token nowhere": ["--json"]}
    record["commands"]["ls"] = ["-h", "--nowhere"]
    record["routes"]["/v1/jobs"].append("DELETE")
    record["fields"]["status"].append(".nowhere")
    record["metrics"] += ["meshcron_nowhere", "meshcron_jobs{nowhere}"]
    record["operations"]["GET /v1/jobs"].append("nowhere")
    record["variables"].append("MESHCRON_NOWHERE")
    record["properties"].append("nowhere")
    record["scripts"].append("nowhere")
    file = tmp_path / "record.json"
    file.write_text(json.dumps({"documented": record}))
    done = check(file)
    assert done.stdout.splitlines() == [
        "OpenAPI, GET /v1/jobs: nowhere",
        "command: meshcron ls --nowhere",
        "command: meshcron nowhere --help",
        "command: meshcron token nowhere --json",
        "field of status: .nowhere",
        "job key in OpenAPI: nowhere",
        "metric: meshcron_jobs{nowhere}",
        "metric: meshcron_nowhere",
        "route: DELETE /v1/jobs",
        "script: nowhere",
        "variable: MESHCRON_NOWHERE",
    ], done.stderr
    assert done.returncode == 1
