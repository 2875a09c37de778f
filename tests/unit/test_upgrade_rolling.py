"""The decisions of scripts/upgrade-rolling, with scripted agents. tests/systemd runs it on real ones, over real ssh."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from meshcron.formats.protocol import OLDEST

SCRIPT = Path(__file__).parents[2] / "scripts/upgrade-rolling"
NAMES = ("a", "b", "c")

SSH = """#!/bin/bash
# Like ssh(1), it exits with 255 if it cannot connect, and otherwise with the status of the command.
host=${*: -2:1}
cd "$(dirname "$0")"
if [ ! -e "$host" ]; then echo "ssh: Could not resolve hostname $host" >&2 && exit 255; fi
case ${*: -1} in
    *scripts/install*) echo "$host" >>installed && if [ -e "$host.after" ]; then mv "$host.after" "$host"; fi ;;
    *--service*) if [ -e "$host.python" ]; then cat "$host.python" >&2 && exit 1; fi ;;
    *) cat "$host" ;;
esac
"""

View = dict[str, Any]


def view(name: str, version: str = "old") -> View:
    """The fields of `status --json` and `members --json` that the script reads. The leader is a."""
    mesh = {
        "cluster": "x",
        "leader": "a",
        "voters": 3,
        "applied_index": 9,
        "started_at": version,
        "job_protocol": OLDEST,
    }
    members = [{"Name": one, "id": one, "Status": 1, "voter": True, "version": ""} for one in NAMES]
    agent = {"name": name, "version": version, "protocol": OLDEST}
    return {"agent": agent, "mesh": mesh, "ready": True, "members": members}


def save(file: Path, seen: View) -> None:
    file.write_text(f"Welcome\nmeshcron-view\n{json.dumps(seen, indent=1)}\n{json.dumps(seen['members'])}\n")


@pytest.fixture
def hosts(tmp_path: Path) -> Path:
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    (tmp_path / "installed").touch()
    for name in NAMES:
        save(tmp_path / name, view(name))
    return tmp_path


def run(hosts: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": f"{hosts}:{os.environ['PATH']}"}
    return subprocess.run([SCRIPT, *arguments], env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("arguments", [[], [""], ["-oX=y"], ["--timeout", "2m", "a"], ["a", "--deb"]], ids=str)
def test_the_rolling_upgrade_script_prints_its_usage_for_invalid_arguments(hosts: Path, arguments: list[str]) -> None:
    done = run(hosts, *arguments)
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr.startswith("usage: scripts/upgrade-rolling")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("break_view", "why"),
    [
        (lambda seen: seen.update(ready=False, reason="no leader"), "b is not ready: no leader"),
        (lambda seen: seen["mesh"].update(cluster="y"), "b and a are in different clusters"),
        (lambda seen: seen["members"][2].update(Status=4), "offline or leaving, as seen from b: c"),
        (lambda seen: seen["agent"].update(name="a"), "a and b are the same machine"),
    ],
)
def test_a_rolling_upgrade_changes_no_machine_if_its_initial_check_finds_a_problem(
    hosts: Path, break_view: Callable[[View], None], why: str
) -> None:
    seen = view("b")
    break_view(seen)
    save(hosts / "b", seen)
    done = run(hosts, "a", "b")
    assert (done.returncode, (hosts / "installed").read_text()) == (1, "")
    assert done.stderr.endswith(f"{why}.\nNothing was changed.\n")


@pytest.mark.slow
def test_a_rolling_upgrade_changes_no_machine_if_the_last_one_lacks_python(hosts: Path) -> None:
    (hosts / "a.python").write_text("meshcron needs Python.\n")
    done = run(hosts, "b", "a")
    assert (done.returncode, (hosts / "installed").read_text()) == (1, "")
    assert done.stderr == "Stopped: the check of a failed: meshcron needs Python.\nNothing was changed.\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("break_view", "why"),
    [
        (lambda seen: seen["agent"].update(version="old"), "b runs old instead of"),
        (lambda seen: seen["mesh"].update(applied_index=8), "b has not caught up"),
        (lambda seen: seen["mesh"].update(voters=1), "fewer voters than before"),
        (lambda seen: seen["members"][1].update(id="new"), "offline or leaving, as seen from b: b"),
    ],
)
def test_a_rolling_upgrade_stops_if_the_first_upgraded_machine_is_unhealthy(
    hosts: Path, break_view: Callable[[View], None], why: str
) -> None:
    """The new version installs on machine `b`, which is then unhealthy. The leader `a` is listed first but is upgraded
    last, so it must still be untouched."""
    version = run(hosts, "--dry-run", "b").stdout.splitlines()[0].removeprefix("b: old -> ")
    seen = view("b", version)
    break_view(seen)
    save(hosts / "b.after", seen)
    done = run(hosts, "--timeout", "1", "a", "b")
    assert (done.returncode, (hosts / "installed").read_text()) == (1, "b\n")
    assert why in done.stderr
    assert "Warning: not listed, so not upgraded: c\n" in done.stderr
    assert "Not finished: b a." in done.stderr


REMEDY = "Stop the agents on all machines, upgrade each machine, and then start all agents (docs/upgrading.md)"


@pytest.mark.slow
@pytest.mark.parametrize("reported", [{}, {"protocol": OLDEST - 1}], ids=["no protocol", "older protocol"])
def test_a_rolling_upgrade_changes_no_machine_if_one_is_older_than_the_last_release(
    hosts: Path, reported: View
) -> None:
    save(hosts / "c", view("c") | {"agent": {"name": "c", "version": "0.8.0"} | reported, "mesh": {}})
    done = run(hosts, *NAMES)
    assert (done.returncode, (hosts / "installed").read_text()) == (1, "")
    assert done.stderr.endswith(f"too old for a rolling upgrade: c (0.8.0). {REMEDY}.\nNothing was changed.\n")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("protocol", "version", "named"),
    [
        (OLDEST - 1, "0.8.0", "c (0.8.0)"),
        (OLDEST - 1, "", "c (version unknown)"),
        (OLDEST - 1, "old", ""),
        (OLDEST, "", ""),
    ],
)
def test_a_machine_that_is_not_listed_prevents_a_rolling_upgrade_if_it_holds_the_protocol_back(
    hosts: Path, protocol: int, version: str, named: str
) -> None:
    """A cluster also keeps its protocol for some minutes after an upgrade, although all machines are new enough."""
    for name in "ab":
        seen = view(name)
        seen["mesh"]["job_protocol"], seen["members"][2]["version"] = protocol, version
        save(hosts / name, seen)
    done = run(hosts, "--dry-run", "a", "b")
    assert done.returncode == bool(named)
    assert (f"too old for a rolling upgrade: {named}. {REMEDY}" in done.stderr) == bool(named)
