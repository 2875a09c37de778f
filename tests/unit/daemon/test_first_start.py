"""The next steps of a first start fit the agent's configuration."""

from __future__ import annotations

import pytest

from meshcron.config_loader import load
from meshcron.daemon.first_start import next_steps

UI = "to open the web UI: meshcron ui"
CURL = "for curl --netrc-file: (umask 077; meshcron token netrc >~/.meshcron-netrc)"
REMOTE = "for remote clients: restart with --http 0.0.0.0:8123"


@pytest.mark.parametrize(
    ("flags", "expected"),
    [({}, [UI, CURL, REMOTE]), ({"http": "0.0.0.0:8123"}, [UI, CURL]), ({"auth": "off"}, [UI])],
    ids=["defaults", "already open", "no authentication"],
)
def test_only_the_steps_that_apply_are_named(flags, expected):
    assert next_steps(load({"name": "web1", **flags}, {}, []), 8123) == expected


def test_the_commands_find_another_data_directory_from_any_shell(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    ui, curl, _ = next_steps(load({"name": "web1", "data_dir": "my data"}, {}, []), 8123)
    option = f"--data-dir '{tmp_path}/my data'"
    assert (ui, curl) == (f"{UI} {option}", CURL.replace(">", f"{option} >"))
