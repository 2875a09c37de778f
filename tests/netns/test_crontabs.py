"""Imports the crontabs of three machines. Each has a private /etc and /var/spool, with its own time zone
and crontabs."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshcron.text.cron.crontab import read
from tests.debian_cron import SCHEDULES, STARTS, cron_ticks, our_ticks
from tests.integration.agent import real_agent
from tests.integration.agent.real_agent import RealAgent, environment, wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, SHORT_TIMERS, RealCluster

pytestmark = [pytest.mark.netns, pytest.mark.slow]

MOUNT = 'mount --bind "$0/spool" /var/spool && mount --bind "$0/etc" /etc && exec "$@"'

CRONTAB = """#!/bin/sh
case $1 in -l) cat "/var/spool/cron/crontabs/$3" ;; -u) cat >"/var/spool/cron/crontabs/$2" ;; esac
"""
"""A fake `crontab` program that supports `crontab -l -u USER` and `crontab -u USER -`."""

FILES = {
    "etc/crontab": "root",
    "etc/cron.d/app": "alice",
    "spool/cron/crontabs/alice": "",
    "spool/cron/crontabs/bob": "",
}
"""The crontabs of a machine, with the user that their lines name."""


class Machine:
    """An agent that may run jobs as alice and not as bob."""

    def __init__(self, root: Path, zone: str, key_file: Path) -> None:
        self.root, self.zone = root, zone
        self.write("etc/passwd", "root:x:0:0::/:/bin/sh\nalice:x:4001:4001::/:/bin/sh\nbob:x:4002:4002::/:/bin/sh\n")
        self.write("etc/hosts", f"127.0.0.1 localhost {os.uname().nodename}\n")
        self.write("bin/crontab", CRONTAB, 0o755)
        (root / "spool").mkdir()
        (root / "etc/localtime").symlink_to(f"/usr/share/zoneinfo/{zone}")
        shutil.copytree("/etc/alternatives", root / "etc/alternatives", symlinks=True)
        shutil.copy("/etc/ld.so.cache", root / "etc")
        self._inside = ["unshare", "--mount", "--propagation", "private", "sh", "-c", MOUNT, str(root)]
        flags = ["--name", root.name, "--key-file", str(key_file), "--run-as", "alice"]
        self.agent = RealAgent(root / "data", *flags, "--mdns-interface", "127.0.0.1", before=self._inside)
        self.agent.module = SHORT_TIMERS

    def write(self, name: str, text: str, mode: int = 0o644) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text, encoding="latin-1")
        (self.root / name).chmod(mode)

    def import_crontab(self, *flags: str) -> subprocess.CompletedProcess[str]:
        args = [*self._inside, sys.executable, "-m", "meshcron", "import", "crontab", "--yes", *flags]
        env = environment(MESHCRON_DATA_DIR=str(self.agent.directory), PATH=f"{self.root}/bin:{os.environ['PATH']}")
        done = subprocess.run(args, env=env, capture_output=True, text=True, check=False, timeout=120)
        assert done.returncode == 0, done
        return done

    def is_ready(self) -> bool:
        response = self.agent.client("GET", "/v1/members")
        return (
            response.status == 200
            and [(one["statusText"], one["voter"]) for one in response.json] == [("alive", True)] * 3
        )


@pytest.fixture
def machines(networks_work: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Machine]]:
    """Three machines whose agents find each other by mDNS on the loopback interface."""
    monkeypatch.setattr(real_agent, "LOOPBACK", [flag for flag in real_agent.LOOPBACK if flag != "--no-mdns"])
    key_file = RealCluster(tmp_path, ["key"]).key_file
    made = [Machine(tmp_path / f"m{at}", zone, key_file) for at, zone in enumerate(STARTS)]
    yield made
    for machine in made:
        if machine.agent.running:
            machine.agent.kill()


def corrected(schedule: str) -> str:
    """The import refuses a schedule of which cron ignores a part, and proposes this one."""
    [line] = read(f"{schedule} true\n", system=False)
    return line.schedule if line.unread else schedule


def test_imported_crontab_lines_keep_their_machine_user_time_zone_and_schedule(machines: list[Machine]) -> None:
    """Sixty crontab lines on three machines are imported, and each becomes an equivalent, disabled job. One machine
    then runs the import with `--take-over`, which enables its jobs."""
    numbers, expected = iter(range(60)), {}
    for machine in machines:
        for file, user in FILES.items():
            own = [next(numbers) for _ in range(5)]
            lines = "".join(f"{corrected(SCHEDULES[number])}\t{user} true {number}\n" for number in own)
            machine.write(file, f"# für später\n#@daily {user} old\nA = 'b c'\n{lines}", 0o644 if user else 0o600)
            expected |= dict.fromkeys(own, (machine.root.name, machine.zone, user or Path(file).name))
        machine.write("etc/cron.d/app.dpkg-old", "@daily root false\n")
        machine.agent.start()
    wait_for(lambda: all(machine.is_ready() for machine in machines), "three voters", 2 * FORM_SECONDS)
    first = machines[0]
    before = {file: (first.root / file).read_bytes() for file in FILES}

    imported = first.import_crontab("--all-agents", "--json")
    assert imported.stderr.count("cron ignores files with such a name") == 3
    plan = {line["job"]["name"]: line for file in json.loads(imported.stdout) for line in file["lines"] if line["job"]}
    wait_for(lambda: set(first.agent.jobs()) == set(plan), "the jobs of the plan")
    for job in first.agent.call("GET", "/v1/export"):
        number, zone, remarks = int(job["command"].split()[1]), job["timezone"], str(plan[job["name"]]["remarks"])
        assert (job["tags"]["meshcron.host"], zone, job.get("run_as_user", "root")) == expected.pop(number)
        assert (job["disabled"], job["env"], "run_as" in remarks) == (
            True,
            {"A": "b c"},
            job.get("run_as_user") == "bob",
        )
        for start in STARTS[zone][2:] if "when the clocks" in remarks else STARTS[zone]:
            ticks = our_ticks(job["schedule"], zone, start, crontab_days="crontab_days" in job)
            assert ticks == cron_ticks(SCHEDULES[number], zone, start)
    assert not expected
    assert {file: (first.root / file).read_bytes() for file in FILES} == before

    first.import_crontab("--system", "--take-over")
    first.import_crontab("--user", "alice", "--take-over")
    # The agent may not run jobs as bob, so his lines are not taken over.
    assert "stays with cron" in first.import_crontab("--user", "bob", "--take-over").stdout
    texts = {file: re.sub(rb"(?m)^# meshcron.*\n", b"", (first.root / file).read_bytes()) for file in FILES}
    parts = {file: text.split(b"# taken over by meshcron: ") for file, text in texts.items()}
    assert [len(one) - 1 for one in parts.values()] == [5, 5, 5, 0]
    assert {file: b"".join(one) for file, one in parts.items()} == before
    enabled = {f"true {number}" for number in range(15)}
    wait_for(
        lambda: {job["command"] for job in first.agent.call("GET", "/v1/export") if "disabled" not in job} == enabled
    )
    assert set(first.agent.jobs()) == set(plan)


def test_the_crontab_import_reports_why_cron_ignores_a_file(machines: list[Machine]) -> None:
    """cron ignores a file that has the wrong owner, the wrong mode or an unknown user. `import crontab`
    prints the reason for each such file."""
    machine = machines[0]
    machine.write("etc/cron.d/open", "@yearly root true 1\n", 0o664)
    machine.write("etc/cron.d/stranger", "@yearly root true 2\n@yearly carol true 3\n")
    machine.write("etc/linked", "@yearly root true 4\n")
    (machine.root / "etc/cron.d/link").symlink_to("../linked")
    os.chown(machine.root / "etc/linked", 4001, 4001)
    machine.agent.start()
    wait_for(lambda: machine.agent.client("GET", "/v1/leader").status == 200, "a leader", FORM_SECONDS)
    imported = machine.import_crontab("--system").stdout
    reasons = [line.partition("because ")[2] for line in imported.splitlines() if "because" in line]
    assert reasons == ["its owner is not root", "its mode is 664 and not 644", "the machine has no user 'carol'"]
    # Taking over a symlink in /etc/cron.d edits its target.
    os.chown(machine.root / "etc/linked", 0, 0)
    machine.import_crontab("/etc/cron.d/link", "--take-over")
    assert (machine.root / "etc/linked").read_text().endswith("]\n# taken over by meshcron: @yearly root true 4\n")
