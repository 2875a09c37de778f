"""Programs rely on commands, options, routes, fields, metrics and configuration keys: none of them goes away."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import click
import pytest

from meshcron.cli.root import root
from tests.released.conftest import RELEASED

RECORD = RELEASED / "interface-480d0a9.json"


def check(record: Path) -> subprocess.CompletedProcess[str]:
    """Compare today's command with a record."""
    meshcron = Path(sys.executable).with_name("meshcron")
    words = [sys.executable, str(RELEASED / "interface.py"), "check", str(meshcron), str(record)]
    return subprocess.run(words, capture_output=True, text=True, check=False)


def command(words: str) -> click.Command:
    """A command of today's command line by its words."""
    found: click.Command = root
    for word in words.split():
        assert isinstance(found, click.Group)
        inner = found.get_command(click.Context(found), word)
        assert inner is not None, f"meshcron {words} is gone"
        found = inner
    return found


def test_every_command_has_its_options() -> None:
    """The quick half of the next test: an option may become an alias, and does not go away."""
    for words, options in json.loads(RECORD.read_text())["commands"].items():
        known = command(words)
        today = {name for option in known.params for name in [*option.opts, *option.secondary_opts]}
        assert set(options) - {"--help", "--version"} <= today, f"meshcron {words}"


@pytest.mark.slow
def test_nothing_is_gone() -> None:
    """All that the release had is there today. Each option is tried in a process of its own."""
    done = check(RECORD)
    assert (done.stdout, done.returncode) == ("all is there\n", 0), done.stderr


@pytest.mark.slow
def test_what_is_gone_is_named(tmp_path: Path) -> None:
    """The check itself works: it names an option, a route, a field and a metric that no build has."""
    record = {
        "commands": {"ls": ["--nowhere"]},
        "routes": {"/v1/jobs": ["GET", "DELETE"]},
        "fields": {"status": [".nowhere"]},
        "metrics": ["meshcron_nowhere"],
        "configuration": {},
    }
    file = tmp_path / "record.json"
    file.write_text(json.dumps(record))
    done = check(file)
    assert done.stdout.splitlines() == [
        "command: meshcron ls --nowhere",
        "field of status: .nowhere",
        "metric: meshcron_nowhere",
        "route: DELETE /v1/jobs",
    ]
    assert done.returncode == 1
