"""What a job finds when it looks for a second copy of itself in the process table, with each kind of /bin/sh."""

from __future__ import annotations

import shutil
import subprocess
from uuid import uuid4

import pytest

from meshcron.runtime.processes import launch, trampoline
from tests.integration.runtime.job_processes import barrier
from tests.programs import SHEBANG_PYTHON

COUNT = f"""#!{SHEBANG_PYTHON} -IS
import os, sys

def has_name(pid):
    try:
        return os.path.basename(sys.argv[0]).encode() in open(f"/proc/{{pid}}/cmdline", "rb").read()
    except OSError:
        return False

print(sum(has_name(pid) for pid in os.listdir("/proc") if pid.isdigit()))
"""
"""A script that counts the processes that have its name in their arguments."""

COMMANDS = ["{}", "{} 2>/dev/null", "cd / && {}", "false || {}", "true; {}", "true\n{}", "exec {}", "({})"]


@pytest.fixture(params=["dash", "bash", "busybox"])
def shell(request, tmp_path, monkeypatch):
    """Makes the agent use this program as its /bin/sh."""
    if not (program := shutil.which(request.param)):
        pytest.skip(f"needs {request.param}")
    (tmp_path / "sh").symlink_to(program)
    for module in (launch, trampoline):
        monkeypatch.setattr(module, "SHELL", str(tmp_path / "sh"))
    return str(tmp_path / "sh")


@pytest.mark.parametrize("is_early", [False, True], ids=["manual", "scheduled"])
def test_a_command_is_in_the_arguments_of_as_many_processes_as_under_cron(play, tmp_path, shell, is_early):
    """cron runs `sh -c COMMAND`. Depending on the shell and the command, that shell stays or replaces itself."""

    def with_own_script(command):
        script = tmp_path / uuid4().hex
        script.write_text(COUNT)
        script.chmod(0o755)
        return command.format(script)

    under_cron = [subprocess.check_output([shell, "-c", with_own_script(one)], text=True) for one in COMMANDS]
    assert set(under_cron) <= {"1\n", "2\n", "3\n"}

    async def scenario(stage):
        ids = [
            stage.launch(with_own_script(command), f"e{number}", barrier=barrier(0.5) if is_early else None)
            for number, command in enumerate(COMMANDS)
        ]
        assert [(await stage.ended(one)).output_tail for one in ids] == under_cron

    play(scenario)


def test_a_job_does_not_find_its_working_directory_in_the_arguments_of_a_process(play, tmp_path):
    """A service often has the name of its directory, as in `pgrep -f minecraft || start`."""
    name = uuid4().hex
    (tmp_path / name).mkdir()

    async def scenario(stage):
        command = f"grep -lsa '[{name[0]}]{name[1:]}' /proc/[0-9]*/cmdline; pwd"
        assert await stage.output(command, cwd=str(tmp_path / name)) == f"{tmp_path / name}\n"

    play(scenario)


def test_a_stored_script_finds_other_runs_of_its_job_by_its_file_name_but_no_other_job(play):
    first, second = f"sicherung-ä-{uuid4().hex}", uuid4().hex

    async def scenario(stage):
        await stage.started("#!/bin/sh\necho ready; sleep 60; :", long := uuid4().hex, env={"MESHCRON_JOB": first})
        await stage.until(lambda: stage.processes.read_output(long, 0, 100)[0])
        assert await stage.output(COUNT, uuid4().hex, env={"MESHCRON_JOB": second}) == "1\n"
        assert int(await stage.output(COUNT, uuid4().hex, env={"MESHCRON_JOB": first})) > 1

    play(scenario)
