"""Runs the scripts of `cron_scripts.py` under Debian's cron and, imported, under meshcron, and compares what they see
and do. Every difference must be a row of the table in crontab-import.md, or the OOM score that is named below it."""

from __future__ import annotations

import json
import re
import resource
import secrets
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.integration.agent.real_agent import ROOT, wait_for
from tests.integration.cron.cron_machine import SYSTEMD, CronMachine, cron_machine
from tests.integration.cron.cron_scripts import GUARDS, PRELUDE, SCRIPTS
from tests.oom_scores import assert_is_job_score, may_lower_score

pytestmark = pytest.mark.slow

WAIT_SECONDS = 150
"""The scripts start at the next full minute."""

LATE = "late-output"
"""The script that prints once more when the test tells it to."""

DIFFERENCES = {
    "PAM": {("limits-conf", "notes"): "unlimited"},
    "process group": {("group-leader", "notes"): "no"},
    "`kill 0`": {("kill-0", "result"): "killed by signal 15"},
    "shell arguments": {("shell", "notes"): '/bin/sh -c eval "$MESHCRON_WAIT"; SCRIPT'},
    "parent of a daemon": {("orphan", "notes"): "1"},
    "empty input": {("stdin-type", "notes"): "character special file"},
    "output": {
        ("stdout-type", "notes"): "fifo\nfifo",
        ("dev-stderr", "output"): "one\ntwo\nthree\n",
        ("dev-append", "output"): "one\ntwo\n",
    },
    "output after the exit": {(LATE, "output"): "one\nlate\n"},
    "long output": {("too-large", "output"): "1 ... [meshcron: N bytes not kept] ... 400000"},
}
"""For each row of the table, the observations that differ, with their value under meshcron."""

Observations = dict[tuple[str, str], str]


class Crontab:
    """A crontab with its own copy of each script. The copies have their own names, so that no guard finds another."""

    def __init__(self, machine: CronMachine, prefix: str, user: str) -> None:
        """Add the lines to the user's crontab. The job of a line that was deleted would not run."""
        self.machine, self.user = machine, user
        prefix += secrets.token_hex(2)  # the guards also see the processes of other test runs
        self.paths = {name: machine.root / "scripts" / f"{prefix}-{name}.sh" for name in SCRIPTS}
        file = machine.root / "spool/cron/crontabs" / user
        text = file.read_text() if file.exists() else ""
        for name, script in SCRIPTS.items():
            path = self.paths[name]
            machine.write(f"scripts/{path.name}", f"{PRELUDE}{script.body}\n", 0o755)
            Path(f"{path}.home").mkdir()
            defaults = f"SHELL=/bin/sh\nHOME={machine.root}/home/{user}\n"
            text += f"{defaults}{script.setting}\n* * * * * {script.line}\n".replace("{}", str(path))
        (machine.root / "scripts").chmod(0o777)
        machine.write_crontab(user, text)

    def unfinished(self) -> set[str]:
        return {name for name, path in self.paths.items() if not Path(f"{path}.finished").exists()}

    def under_cron(self) -> Observations:
        """What each script has noted, the mail with its output, and the result that its exit code stands for."""
        mails = [file.read_text().partition("\n\n") for file in self.machine.root.glob("out/mail.*")]
        found = {}
        for name, path in self.paths.items():
            output = "".join(body for head, _, body in mails if str(path) in head)
            code = SCRIPTS[name].exit_code
            found |= self._observations(name, output, f"exit code {code}" if code else "success")
        return found

    def under_meshcron(self) -> Observations:
        """What each script has noted, and the output and the result of its first run."""
        jobs = json.loads(self.machine.api("GET", "/v1/jobs"))
        found = {}
        for name, path in self.paths.items():
            [job] = [job["name"] for job in jobs if str(path) in job["command"]]
            run = wait_for(partial(self._first_run, job), f"the result of {job}")
            output = self.machine.api("GET", f"/v1/executions/{job}/{run['id']}/output")
            found |= self._observations(name, output, run["reason"] or run["status"])
        return found

    def _first_run(self, job: str) -> dict[str, Any] | None:
        runs = json.loads(self.machine.api("GET", f"/v1/executions/{job}"))
        return runs[0] if runs and runs[0]["status"] in {"success", "failed"} else None

    def _observations(self, name: str, output: str, result: str) -> Observations:
        file = Path(f"{self.paths[name]}.notes")
        notes = file.read_text().strip() if file.exists() else ""
        if cut := re.fullmatch(r"(?s)(\d+)\n.*\[meshcron: \d+ bytes not kept\].*\n(\d+)\n", output):
            output = f"{cut[1]} ... [meshcron: N bytes not kept] ... {cut[2]}"
        found = {"notes": notes, "output": output, "result": result}
        return {(name, kind): text.replace(str(self.paths[name]), "SCRIPT") for kind, text in found.items()}


@pytest.fixture
def machine() -> Iterator[CronMachine]:
    with cron_machine() as made:
        yield made


def documented_subjects() -> list[str]:
    """The first column of the table of differences."""
    page = (ROOT / "docs/reference/crontab-import.md").read_text()
    section = page.partition("## What a job's process sees")[2].split("\n#")[0]
    return re.findall(r"(?m)^\| (.+?) \|", section)[1:]


def run_for_a_minute(machine: CronMachine, crontabs: list[Crontab]) -> None:
    """Start cron beside the agent, and wait until all scripts have finished and cron has sent its mails."""
    with machine.cron() as cron:
        wait_for(lambda: all(one.unfinished() == {LATE} for one in crontabs), "the scripts", WAIT_SECONDS)
        wait_for(lambda: not psutil.Process(cron.pid).children(), "cron's mails", WAIT_SECONDS)
    for crontab in crontabs:
        Path(f"{crontab.paths[LATE]}.go").touch()
    wait_for(lambda: not any(one.unfinished() for one in crontabs), "the late output")


def test_a_scheduled_job_sees_what_it_sees_under_cron_except_for_the_documented_differences(machine):
    """The same crontab runs as root and as another user: under cron, as ordinary jobs, and as standalone jobs."""
    users = ("root", "alice")
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)  # the agent inherits these; PAM's default is 1,024
    limits = ("soft locks 500", f"soft nofile {soft}", f"hard nofile {hard}")
    machine.write("etc/security/limits.conf", "".join(f"{user} {limit}\n" for user in users for limit in limits))
    machine.agent.start("--slots=512", "--output-max=1MiB", **SYSTEMD)
    imported = {}
    for user in users:
        for kind, flags in (("job", ["--no-standalone"]), ("standalone", [])):
            imported[user, kind] = Crontab(machine, kind[0] + user[0], user)
            machine.meshcron("import", "crontab", "--user", user, *flags, "--take-over", "--yes")
    original = {user: Crontab(machine, "c" + user[0], user) for user in users}
    run_for_a_minute(machine, [*original.values(), *imported.values()])

    assert documented_subjects() == list(DIFFERENCES)
    documented = {key: value for row in DIFFERENCES.values() for key, value in row.items()}
    seen = set()
    for (user, kind), crontab in imported.items():
        under_cron = original[user].under_cron()
        assert {under_cron[name, "notes"] for name in GUARDS} == {"first worked\nsecond refused"}
        differences = {key: value for key, value in crontab.under_meshcron().items() if value != under_cron[key]}
        if not may_lower_score() and (notes := differences.pop(("niceness", "notes"), "")):
            *priorities, score = notes.splitlines()
            assert priorities == under_cron["niceness", "notes"].splitlines()[:-1]
            assert_is_job_score(int(score), machine.agent.process.pid)
        undocumented = {key: (under_cron[key], one) for key, one in differences.items() if one != documented.get(key)}
        assert undocumented == {}, (user, kind)
        seen |= differences.keys()
    # A busy agent spawns a job when it is due, and its shell then does not wait.
    assert seen | DIFFERENCES["shell arguments"].keys() == documented.keys()
