"""Programs rely on commands, options, routes, fields, metrics and configuration keys: none of them goes away."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import click
import pytest

from meshcron.cli.base.groups import COMMON_OPTIONS
from meshcron.cli.root import root
from tests.released.interface import NEVER_EXISTED, options_in
from tests.released.releases import RELEASED, RELEASES, Release


def check(*records: Path) -> subprocess.CompletedProcess[str]:
    """Compare the current build with recorded interfaces."""
    meshcron = Path(sys.executable).with_name("meshcron")
    words = [sys.executable, str(RELEASED / "interface.py"), "check", str(meshcron), *map(str, records)]
    return subprocess.run(words, capture_output=True, text=True, check=False)


def command(words: str) -> click.Command:
    """The current command with this name, such as "token add"."""
    found: click.Command = root
    for word in words.split():
        assert isinstance(found, click.Group)
        inner = found.get_command(click.Context(found), word)
        assert inner is not None, f"meshcron {words} is gone"
        found = inner
    return found


def test_every_command_has_its_options(release: Release) -> None:
    """The fast part of the next test. An option may become an alias, but must not be removed."""
    for words, options in json.loads(release.interface.read_text())["commands"].items():
        known = command(words)
        today = {name for option in known.params for name in [*option.opts, *option.secondary_opts]}
        if known is root:
            today |= COMMON_OPTIONS.keys()  # these may come before the command
        assert set(options) - {"--help", "--version", *NEVER_EXISTED.get(words, ())} <= today, f"meshcron {words}"


def test_an_option_in_a_description_is_not_recorded() -> None:
    text = "Usage: meshcron run [OPTIONS]\n\n  It ends with 0 after\n  --otherwise skip.\n\nOptions:\n  --wait  Wait.\n"
    assert options_in(text) == ["--wait"]


@pytest.mark.slow
def test_nothing_is_gone() -> None:
    """The current build has the whole interface of every release. One call reads each help text only once."""
    done = check(*(release.interface for release in RELEASES))
    assert (done.stdout, done.returncode) == ("all is there\n", 0), done.stderr


@pytest.mark.slow
def test_what_is_gone_is_named(tmp_path: Path) -> None:
    """The check reports a command, an option, a route, a field, a metric, a label and a parameter that are gone."""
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
