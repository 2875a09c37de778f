"""Compares the environment of crontab lines under Debian's cron, with its PAM configuration, and under meshcron after
`import crontab --take-over`. `tests/integration/cron` compares the rest of what a process sees."""

from __future__ import annotations

import base64
import json
import re
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.cron.cron_machine import SYSTEMD, CronMachine, cron_machine

pytestmark = [pytest.mark.netns, pytest.mark.slow]

PROBE = """#!/bin/sh
{ id -u; id -g; id -G; umask; pwd; env -0 | base64 -w0; echo; cat; } >"$1.tmp"; mv "$1.tmp" "$1"
"""

ENVIRONMENT = """\
PATH="/opt/bin:/usr/bin:/bin"
HOME=/tmp
SHELL=/bin/false
LOGNAME=nobody
export https_proxy='http://proxy.example.org:3128' # in the office
LANG=en_US.UTF-8
RATE=1
PLAIN=$HOME/it's
MESHCRON_COLOR=never
"""


def probe_command(machine: CronMachine, name: str) -> str:
    """Returns a command that records its user, groups, umask, directory, environment and input."""
    machine.write("probe", PROBE, 0o755)
    return f"{machine.root}/probe {machine.root}/out/{name}"


def run_cron(machine: CronMachine, files: int) -> dict[str, Any]:
    """Start cron, and wait for the results of its @reboot lines."""
    with machine.cron():
        return results(machine, files)


def results(machine: CronMachine, files: int) -> dict[str, Any]:
    """Wait for that many probes and mails, and remove them."""

    def finished() -> list[Path]:
        return [file for file in (machine.root / "out").iterdir() if not re.search(r"\.tmp|^new\.", file.name)]

    wait_for(lambda: len(finished()) >= files, f"{files} results", 60)
    found: dict[str, Any] = {}
    for file in finished():
        found[file.stem] = file.read_text() if file.stem == "mail" else _seen(file)
        file.unlink()
    return found


def _seen(file: Path) -> dict[str, Any]:
    uid, gid, groups, umask, directory, encoded, stdin = file.read_text().split("\n", 6)
    pairs = (pair.partition("=") for pair in base64.b64decode(encoded).decode().split("\0") if pair)
    return {
        "user": (uid, gid),
        "groups": set(groups.split()),
        "umask": (umask, oct(file.stat().st_mode & 0o777)),
        "directory": directory,
        "stdin": stdin,
    } | {f"${name}": value for name, _, value in pairs if not name.startswith("MESHCRON_")}


@pytest.fixture
def machine() -> Iterator[CronMachine]:
    with cron_machine() as made:
        yield made


@pytest.mark.parametrize(
    ("debian", "setting", "umasks"),
    [
        (12, "", ("0022", "0022")),
        (13, "027", ("0027", "0007")),
        pytest.param(13, "", ("0022", "0002"), marks=pytest.mark.nightly),
    ],
)
def test_a_crontab_line_keeps_its_environment_after_take_over(
    machine: CronMachine, debian: int, setting: str, umasks: tuple[str, str]
) -> None:
    """A crontab line is imported with `--take-over`. It runs in the same environment as under the real cron, except for
    the differences that the manual lists. With a mail receiver, meshcron mails the job's output as cron did."""
    probe = partial(probe_command, machine)
    if debian == 13:
        machine.use_pam_of_debian_13(setting)
    machine.write("etc/security/pam_env.conf", "DUMPS DEFAULT=@{HOME}/dumps\n")
    machine.write("etc/security/limits.conf", "@db soft nofile 900\n")
    machine.write("etc/environment", ENVIRONMENT)
    machine.write("etc/default/locale", '# written by update-locale\nLANG="C.UTF-8"\nLC_TIME=POSIX\n')
    machine.write(
        "etc/cron.d/app",
        f"@reboot root {probe('root')}\n@reboot homeless {probe('homeless')}\n"
        f'MAILTO=""\nPATH=/bin\n@reboot alice {probe("system")}%\n@reboot root {probe("input")}%a \\% b%%c\n',
    )
    machine.write_crontab(
        "alice",
        f"@reboot {probe('alice')}\nMAILTO=ops@example.org\nMAILFROM=cron@example.org\nCRON_TZ=UTC\nRANDOM_DELAY=0\n"
        "CONTENT_TYPE=text/plain\nSHELL=/bin/bash\nHOME=/usr\nPATH=/usr/bin\nLOGNAME=x\nUSER=y\nRATE = ' 2'\n"
        f"@reboot {probe('settings')}; echo disk nearly full >&2%one%two\n",
    )
    under_cron = run_cron(machine, 7)

    machine.agent.start(**SYSTEMD)
    plan = machine.meshcron("import", "crontab", "--system", "--take-over", "--yes")
    plan += machine.meshcron("import", "crontab", "--user", "alice", "--take-over", "--yes")
    assert "alice loses cron's mail" in plan
    machine.meshcron("notify", "add", "me", "me@example.org", "--from", "cron@example.org")
    for job in json.loads(machine.api("GET", "/v1/jobs")):
        assert not job["disabled"]
        machine.api("POST", f"/v1/jobs/{job['name']}/run")
    taken_over = results(machine, 7)

    for mail in (under_cron.pop("mail"), taken_over.pop("mail")):
        assert re.search(r"(?m)^To: ops@example.org", mail), mail
        assert re.search(r"(?m)^From: .*cron@example.org", mail), mail
        assert "disk nearly full" in mail
    differences = {
        name: {key for key in seen.keys() | taken_over[name].keys() if seen.get(key) != taken_over[name].get(key)}
        for name, seen in under_cron.items()
    }
    assert differences == {
        "root": {"$USER", "groups"},
        "homeless": {"$USER", "directory", "$PWD"},
        "system": {"$USER"},
        "input": {"$USER", "groups"},
        "alice": {"$USER"},
        "settings": set(),
    }
    assert ("MESHCRON_COLOR" in plan, plan.count("nofile of limits.conf")) == (True, 2)
    assert (taken_over["root"]["umask"][0], taken_over["alice"]["umask"][0]) == umasks
    last = taken_over["settings"]
    assert (last["groups"], last["$DUMPS"], last["stdin"]) == (
        {"4001", "4100", "4101"},
        f"{machine.root}/home/alice/dumps",
        "one\ntwo\n",
    )
    assert (last["$LANG"], last["$MAILTO"]) == ("C.UTF-8", "ops@example.org")


@pytest.mark.nightly
def test_every_route_of_an_import_gets_the_same_session(machine: CronMachine) -> None:
    """Root asks PAM directly or through the agent, and a user asks it without root. cron has -P, as on Ubuntu."""
    machine.use_pam_of_debian_13("027")
    machine.write("etc/environment", "PATH=/snap/bin:/bin\nA=1\nXDG_RUNTIME_DIR=/run/user/0\n")
    machine.write("etc/default/cron", 'EXTRA_OPTS="-P"\n')
    machine.write("etc/cron.d/app", "@daily root a\n")
    machine.write_crontab("alice", "@daily b\n")
    machine.agent.start()

    def planned(*options: str) -> list[tuple[str, dict[str, str]]]:
        plans = json.loads(machine.meshcron("import", "crontab", "--dry-run", "--json", *options))
        return [(line["job"]["umask"], line["job"]["env"]) for plan in plans for line in plan["lines"]]

    env = {"PATH": "/snap/bin:/bin", "A": "1"}
    assert planned("--all-agents") == planned("--system") + planned("--user", "alice") == [("027", env), ("007", env)]
    as_alice = "import os; from meshcron import pam; os.setuid(4001); print(pam.ask('session', 'alice', 60))"
    assert json.loads(machine.run(sys.executable, "-c", as_alice)) == {
        "alice": {"umask": "007", "env": env, "limits": []}
    }
