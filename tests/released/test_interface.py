"""No command, option, route, field, metric or configuration key of a release is removed, because programs rely
on them."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import click
import pytest

from meshcron.cli.base.groups import COMMON_OPTIONS
from meshcron.cli.root import root
from tests.released.interface import options_in
from tests.released.releases import RELEASED, RELEASES

RECORDS = sorted(RELEASED.glob("interface-*.json"))
"""The interface of each release. That of a version is recorded with its samples, before it is added to RELEASES."""


def check(*records: Path) -> subprocess.CompletedProcess[str]:
    """Compare the current build with recorded interfaces."""
    meshcron = Path(sys.executable).with_name("meshcron")
    args = [sys.executable, str(RELEASED / "interface.py"), "check", str(meshcron), *map(str, records)]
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


@pytest.mark.parametrize("record", RECORDS, ids=lambda record: record.stem.removeprefix("interface-"))
def test_every_released_command_keeps_its_options(record: Path) -> None:
    """Scripts may use any option of an earlier release. Such an option may become an alias, but must not be removed."""
    # This test is a fast subset of `interface.py check`.
    for command_name, options in json.loads(record.read_text())["commands"].items():
        known = command(command_name)
        today = {name for option in known.params for name in [*option.opts, *option.secondary_opts]}
        if known is root:
            today |= COMMON_OPTIONS.keys()  # these may come before the command
        assert set(options) - {"--help", "--version"} <= today, f"meshcron {command_name}"


def test_every_release_has_a_recorded_interface() -> None:
    assert {release.interface for release in RELEASES} <= set(RECORDS)


def test_the_interface_check_ignores_an_option_that_a_help_text_only_mentions_in_prose() -> None:
    text = "Usage: meshcron run [OPTIONS]\n\n  It ends with 0 after\n  --otherwise skip.\n\nOptions:\n  --wait  Wait.\n"
    assert options_in(text) == ["--wait"]


@pytest.mark.slow
def test_the_current_build_keeps_the_commands_routes_and_metrics_of_every_release() -> None:
    """Each release has a recorded list of its commands, routes and metrics. `interface.py check` must find all of them
    in the current build."""
    # One call checks all releases, so that each help text is read only once.
    done = check(*RECORDS)
    assert (done.stdout, done.returncode) == ("all is there\n", 0), done.stderr


@pytest.mark.slow
def test_the_interface_check_reports_each_kind_of_removed_item(tmp_path: Path) -> None:
    """The check reports a missing command, option, route, field, metric, label and parameter."""
    record = {
        "commands": {"ls": ["--nowhere"], "nowhere": [], "token nowhere": ["--json"]},
        "routes": {"/v1/jobs": ["GET", "DELETE"]},
        "fields": {"status": [".nowhere"]},
        "metrics": ["meshcron_nowhere", "meshcron_jobs{nowhere}"],
        "operations": {"GET /v1/jobs": ["_start", "nowhere"]},
        "configuration": {},
    }
    file = tmp_path / "record.json"
    file.write_text(json.dumps(record))
    done = check(file)
    assert done.stdout.splitlines() == [
        "OpenAPI, GET /v1/jobs: nowhere",
        "command: meshcron ls --nowhere",
        "command: meshcron nowhere --help",
        "command: meshcron token nowhere --json",
        "field of status: .nowhere",
        "metric: meshcron_jobs{nowhere}",
        "metric: meshcron_nowhere",
        "route: DELETE /v1/jobs",
    ]
    assert done.returncode == 1
