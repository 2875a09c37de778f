"""The advice for a warning code that is in a pipe, or not on the last step."""

import re
import shlex
import subprocess
from pathlib import Path

import pytest

from tests.unit.service.advice.reviewed import job, member, review

DOCS = Path(__file__).parents[4] / "docs"

PIPE, ERREXIT, AND, HINT = "earlier in the pipe", "set -e ends", "after &&", "safe only on the last step"


def advice(command, *codes):
    found = review([member("web1")], hints=True).of_write(job(command=command, warning_exit_codes=list(codes)))
    return [one for one in found if one.field == "warning_exit_codes"]


@pytest.mark.parametrize(
    ("command", "code", "phrase"),
    [
        ("bash -o pipefail -c 'dump | restic backup --stdin'", 3, PIPE),
        ("sudo -u a bash -euo pipefail -c \"dump 'a b' | nice restic -r /r backup --stdin\"", 3, PIPE),
        ("#!/bin/bash\nset -o pipefail\ndump |\n gzip \\\n | A='b c' /bin/borg create ::a -", 100, PIPE),
        ("dump | restic backup --stdin", 3, PIPE),
        ("#!/bin/sh\nset -e\nrsync -a /a /b # copy\n\necho copied\nprune", 24, ERREXIT),
        ('#!/bin/bash -eu\nrsync "$A" "$B"\ndate >stamp', 24, ERREXIT),
        ("set -o errexit; cd /a && sudo rsync -a . /b; prune", 24, ERREXIT),
        ("sh -ec 'for d in a b; do rsync -a $d /b; done'", 24, ERREXIT),
        ("set -euo pipefail; restic backup /a 2>&1 | tee log; restic forget", 3, ERREXIT),
        ("bash -c 'rsync -a /a /b && prune'", 24, AND),
        ("set -e; mirror; prune", 24, HINT),
        ("bash -o pipefail -c 'dump | store'", 3, HINT),
    ],
)
def test_a_warning_code_in_a_pipe_or_before_the_last_step_gets_advice(command, code, phrase):
    level = "hint" if phrase == HINT else "warning"
    assert [(one.level, phrase in one.text) for one in advice(command, code)] == [(level, True)]
    assert advice(command) == []


@pytest.mark.parametrize(
    "command",
    [
        "#!/bin/sh\nset -e\nmount /b\nrsync -a \\\n /a /b\n# end\n",
        "set -e; rsync -a /a /b; echo done",
        "set -e; rsync -a /a /b || code=$?; prune; exit $code",
        "set -e; mount /b; set +e; rsync -a /a /b; code=$?; prune; exit $code",
        "set -o pipefail; rsync -e ssh /a b:; code=$?; prune; exit $code",
        "set -e; if rsync -a /a /b; then prune; fi",
        "set -e; if test -d /b; then rsync -a /a /b; else rsync -a /a /c; fi",
        "set -e\ncopy() {\n rsync -a /a /b\n}\ncopy",
        "set -e; command -v rsync >/dev/null; echo rsync starts; rsync -a /a /b",
        "set -e; restic backup /a; rsync -a /r nas:",
        "bash -o pipefail -c 'rsync -a /a /b | tee log'",
        "set -eo pipefail; dump | gzip >/a/f; rsync -a /a /b",
        "echo a | rsync --files-from=- / /b",
        "dump >f || exit 1; rsync f /b",
        "#!/usr/bin/python3\nprint(1 | 2)",
        "mirror 'unclosed",
    ],
)
def test_a_warning_code_that_hides_nothing_gets_no_advice(command):
    assert advice(command, 24) == []


def examples(page):
    """The command and the warning code of each example on a page that has such a code."""
    for line in re.findall(
        r"^meshcron (?:add|set) (?:'[^']*'|[^'\n])*", page.read_text().replace("\\\n", ""), re.MULTILINE
    ):
        if code := re.search(r"--warning-code (\d+)", line):
            yield " ".join(shlex.split(line.partition(" -- ")[2])), int(code[1])


def test_the_examples_of_the_manual_get_no_advice_on_their_warning_codes():
    found = [advice(*example) for page in DOCS.rglob("*.md") for example in examples(page)]
    assert found
    assert not any(found)


@pytest.mark.parametrize(
    ("step", "code", "ran"),
    [("unlock", 1, "unlock"), ("backup", 3, "unlock backup forget"), ("forget", 1, "unlock backup forget")],
)
def test_the_restic_recipe_exits_with_its_warning_code_only_for_the_backup(step, code, ran):
    [(script, warning)] = examples(DOCS / "recipes.md")
    restic = f"restic() {{ echo $1; [ $1 != {step} ] || return {warning}; }}"
    done = subprocess.run(["/bin/sh", "-c", f"{restic}\n{script}"], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.split()) == (code, ran.split())
