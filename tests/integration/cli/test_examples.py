"""The commands of the example jobs in the README, the manual and the help fail when their work fails."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess

import pytest
import yaml

from meshcron.cli.jobs import add, set_job
from meshcron.domain.model import Job
from meshcron.service.advice.commands import hidden_failures
from tests.integration.agent.real_agent import ROOT
from tests.integration.cli.test_manual import PAGES, START

COMMAND = rf"{START}(?:add|set|exec) .*? -- ('\n[^']*'|.*)"
"""Matches the command of a job: the rest of the line, or a quoted script that begins on the next line."""


def examples():
    pages = [(ROOT / page).read_text() for page in PAGES]
    for text in (*pages, add.EXAMPLES, set_job.EXAMPLES):
        for line in re.findall(COMMAND, text.replace("\\\n", "")):
            args = shlex.split(line, comments=True)
            yield args[0] if len(args) == 1 else shlex.join(args)
        for block in re.findall(r"^```yaml\n((?:(?!```).)*?^jobs:.*?)^```", text, re.MULTILINE | re.DOTALL):
            yield from (job["command"] for job in yaml.safe_load(block)["jobs"] if "command" in job)


EXAMPLES = sorted(set(examples()))

FAKE_PROGRAMS = {
    "pg_dumpall": 'if [ "$1" = -f ]; then echo "$DATA" >"$2"; else echo "$DATA"; fi; exit "$CODE"',
    "tar": 'echo "$DATA" >"$2"; exit "$CODE"',
    "zstd": "exec cat",
}


def test_no_documented_example_command_gets_the_warning_that_it_may_hide_a_failure():
    assert len(EXAMPLES) > 20
    advice = [one for command in EXAMPLES for one in hidden_failures(Job(name="example", schedule="", command=command))]
    # The agent cannot see the unit of `systemctl start --wait`, so even a correct one gets a hint.
    assert [(one.level, "Type=oneshot" in one.text) for one in advice] == [("hint", True)]


@pytest.mark.parametrize("command", [one for one in EXAMPLES if re.search(r"\b(pg_dumpall|tar) ", one)])
def test_a_failed_backup_fails_the_run_and_keeps_the_good_archive(command, tmp_path):
    """Each backup example exits with an error if its dump program fails, and leaves the previous archive intact. The
    example runs in a temporary directory, with only harmless programs in its PATH."""
    programs, archives = tmp_path / "bin", tmp_path / "archives"
    programs.mkdir()
    archives.mkdir()
    for name in ("bash", "cat", "date", "gzip", "mv"):
        (programs / name).symlink_to(shutil.which(name))
    for name, script in FAKE_PROGRAMS.items():
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)
    command = re.sub(r"(?<![\w!])(/[a-z]+)+/", "./", command).replace("$(date +%F)", "today")
    shell = command[2:].partition("\n")[0] if command.startswith("#!") else "/bin/sh"

    def run(data, code):
        variables = {"PATH": str(programs), "DATA": data, "CODE": code}
        done = subprocess.run([shell, "-c", command], cwd=archives, env=variables, check=False)
        return done.returncode, {path.name: path.read_bytes() for path in archives.iterdir()}

    code, good = run("complete", "0")
    assert (code, len(good)) == (0, 1)
    code, later = run("partial", "1")
    assert code == 1
    assert good.items() <= later.items()
