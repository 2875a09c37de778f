"""A command that starts with `#!` is run by the interpreter that it names."""

from __future__ import annotations

import os
import re
import shlex
import shutil
from pathlib import Path
from uuid import uuid4

import pytest

from meshcron.runtime.processes.launch import RunAsPolicy
from meshcron.runtime.processes.secrets import files_root
from tests.programs import SHEBANG_PYTHON

SCRIPTS = {
    "env bash": "#!/usr/bin/env bash\nif [[ a == a* ]]; then cat; fi\n",
    "python": f"#!{SHEBANG_PYTHON}\nimport sys\nprint(sys.stdin.read(), end='')\n",
    "an option": "#! /bin/sh -e\ncat\nfalse\necho went on\n",
    "saved on Windows": "\ufeff#!/bin/bash\r\nif [[ a == a* ]]; then\r\n  cat\r\nfi\r\n",
}


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_is_run_by_the_interpreter_that_it_names(play, name):
    """The script is not passed on standard input, which stays free for the payload."""

    async def scenario(stage):
        ending = await stage.run(SCRIPTS[name], uuid4().hex, payload="payload")
        assert ending.output_tail == "payload"

    play(scenario)


@pytest.mark.parametrize("again", ['flock "$0" "$0"', 'nice "$0"', 'flock "$0" sh "$0"'])
def test_a_script_can_run_itself(play, again):
    root = Path(files_root())
    if " sh " not in again and os.statvfs(root if root.exists() else root.parent).f_flag & os.ST_NOEXEC:
        pytest.skip("scripts are on a noexec mount")

    async def scenario(stage):
        script = f'#!/bin/sh\n[ "$1" ] || exec {again} again\necho "$1"\n'
        assert await stage.output(script, uuid4().hex) == "again\n"

    play(scenario)


@pytest.mark.skipif(os.geteuid() != 0, reason="switching users needs root")
def test_a_script_job_runs_as_another_user_and_its_file_is_deleted_after_the_run(play):
    async def scenario(stage):
        ending = await stage.run('#!/bin/bash\necho "$USER $0"', uuid4().hex, run_as_user="nobody")
        found.extend(ending.output_tail.split())

    found = []
    play(scenario, RunAsPolicy(("nobody",)))
    assert (found[0], Path(found[1]).name, Path(found[1]).parent.exists()) == ("nobody", "job-e3b0c442", False)


@pytest.mark.parametrize(
    ("script", "why"), [("#!/no/ruby\nputs 1", "no program '/no/ruby'"), ("#!\ntrue", "names no interpreter")]
)
def test_a_script_with_a_missing_interpreter_is_refused_with_a_reason(play, script, why):
    async def scenario(stage):
        assert why in await stage.refused(script, uuid4().hex)

    play(scenario)


@pytest.mark.skipif(not shutil.which("pgrep"), reason="needs pgrep")
def test_a_script_that_searches_for_a_part_of_its_job_name_does_not_find_itself(play):
    program = f"restic{uuid4().hex}"

    async def scenario(stage):
        script = f"#!/bin/sh\npgrep -f {program} && exit 0\necho saved\n"
        assert await stage.output(script, uuid4().hex, env={"MESHCRON_JOB": f"{program}-backup"}) == "saved\n"

    play(scenario)


def test_the_file_name_of_a_script_is_the_same_in_each_run_and_differs_between_jobs(play):
    async def scenario(stage):
        first, second, other = [
            await stage.output('#!/bin/sh\nbasename "$0"', uuid4().hex, env={"MESHCRON_JOB": job})
            for job in ("backup", "backup", "grüße")
        ]
        assert first == second != other
        assert re.fullmatch(r"job-[0-9a-f]{8}\n", other)

    play(scenario)


BACKUP = "# it's nightly\ncat >backup.new <<END\nnew\nEND\nmv \\\n  backup.new backup.sql\n"

ROUTES = {
    "a job file": lambda text: {"command": text},
    "$(cat FILE)": lambda text: {"command": text.rstrip("\n")},
    "sh -c $(cat FILE)": lambda text: {"command": shlex.join(["sh", "-c", text.rstrip("\n")])},
    "no shell": lambda text: {"command": shlex.join(["sh", "-c", text.rstrip("\n"), "name"]), "shell": False},
}


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("first_line", ["", "#!/bin/sh\n"])
@pytest.mark.parametrize(("mark", "ending"), [("", "\r\n"), ("\ufeff", "\r\n"), ("\ufeff", "\n")])
def test_a_script_that_was_saved_on_windows_works_like_a_clean_one(play, tmp_path, route, first_line, mark, ending):
    work = tmp_path / "work"
    work.mkdir()
    (work / "backup.sql").write_text("old\n")
    fields = ROUTES[route](mark + (first_line + BACKUP).replace("\n", ending))

    async def scenario(stage):
        assert await stage.output(execution_id=uuid4().hex, cwd=str(work), **fields) == ""

    play(scenario)
    assert {file.name: file.read_bytes() for file in work.iterdir()} == {"backup.sql": b"new\n"}


def test_a_command_that_has_only_a_byte_order_mark_does_not_succeed(play):
    async def scenario(stage):
        assert "is empty" in await stage.refused("\ufeff\r")

    play(scenario)
