"""A job of another user may come from that user's token. The agent, as root, trusts nothing that it controls."""

from __future__ import annotations

import json
import os
import pwd
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from uuid import uuid4

import psutil
import pytest

from meshcron.core.events import ProcessStarted
from meshcron.domain.model import Limits
from meshcron.runtime.processes.host import memory, table
from meshcron.runtime.processes.host.network_mounts import NetworkMounts
from meshcron.runtime.processes.host.syscalls import SHARED_MEMORY
from meshcron.runtime.processes.launch import RunAsPolicy, User
from meshcron.runtime.processes.output import head_bytes
from meshcron.runtime.processes.secrets import directory_of
from tests.integration.agent.http_site import site
from tests.integration.runtime.conftest import Stage
from tests.integration.runtime.http_stage import DONE, request
from tests.integration.runtime.job_processes import alive, barrier, written

__all__ = ["site"]

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root: only root can become another user")

POLICY = RunAsPolicy(("nobody",))
NOBODY = {"run_as_user": "nobody"}


@pytest.fixture
def nobody():
    return pwd.getpwnam("nobody")


@pytest.fixture
def home(nobody):
    """A directory that belongs to the job's user."""
    with tempfile.TemporaryDirectory(prefix="meshcron-user-") as name:
        os.chown(name, nobody.pw_uid, nobody.pw_gid)
        yield Path(name)


def processes_of(started, uid):
    """The processes of an execution that have this user."""
    trampoline = psutil.Process(started.pid)
    return [one for one in (trampoline, *trampoline.children(recursive=True)) if one.uids().real == uid]


def files_of(process):
    """The kinds or paths of a process's open files."""
    return {str(fd.readlink()).partition(":")[0] for fd in Path(f"/proc/{process.pid}/fd").iterdir()}


@pytest.mark.parametrize("waits", [False, True])
def test_no_process_of_the_user_has_a_file_or_the_directory_of_the_agent(play, nobody, home, waits):
    """Later executions reuse the status file, and those with the same due time share the barrier."""

    async def scenario(stage):
        fields = {"barrier": barrier(0.3) if waits else None, "cwd": str(home), **NOBODY}
        started = await stage.started("exec sleep 60", **fields)
        await stage.until(lambda: [one.name() for one in psutil.Process(started.pid).children()] == ["sleep"])
        [job] = processes_of(started, nobody.pw_uid)
        await stage.until(lambda: job.status() == psutil.STATUS_SLEEPING)
        assert (files_of(job), job.cwd()) == ({os.devnull, "pipe"}, str(home))

    play(scenario, POLICY)


def test_the_user_has_no_process_while_the_job_waits_at_its_barrier(play, nobody):
    async def scenario(stage):
        stage.launch("true", barrier=barrier(50), **NOBODY)
        await stage.until(lambda: "a" in stage.processes._running)
        process = stage.processes._running["a"]
        await stage.until(lambda: table.Table.taken().job(process.pid))
        assert processes_of(process, nobody.pw_uid) == []
        stage.processes.cancel("a")
        await stage.until(lambda: not stage.processes.is_busy)

    play(scenario, POLICY)


def test_a_job_cannot_signal_its_trampoline_or_write_its_own_status(play):
    async def scenario(stage):
        command = 'exec 2>/dev/null; kill -9 $PPID || echo a; echo "0 a" >>/proc/$PPID/fd/2 || echo b; exit 3'
        ending = await stage.run(command, **NOBODY)
        assert (ending.exit_code, ending.output_tail) == (3, "a\nb\n")

    play(scenario, POLICY)


def test_a_job_can_neither_read_nor_replace_the_files_of_any_execution(play, home):
    """So it cannot put a link or a FIFO where root opens a file. That holds even in a data directory that is open."""

    async def scenario(_):
        stage = Stage(home / "executions", POLICY, 1 << 20)
        stage.processes.start()
        await stage.output("echo private", "kept")
        stage.processes.forget("kept")
        await stage.started("echo private; sleep 60", "running")
        attempts = ["ls .", "cat kept/kept", "cat open/running/output", "cat open/a/status", "mkfifo open/a/stopped"]
        attempts += ["ln -sf /dev/null open/a/output", "mv open moved", "touch spare/new", "touch run_as/new"]
        command = "; ".join(
            f"(cd {stage.directory} && {attempt}) 2>/dev/null && echo {attempt}" for attempt in attempts
        )
        try:
            assert (
                await stage.output(f"test -d {stage.directory} && echo found; {command}; true", **NOBODY) == "found\n"
            )
        finally:
            stage.processes.signal("running", force=True)
            await stage.ended("running")
            stage.processes.close()

    play(scenario)


def test_a_job_gets_no_variable_descriptor_or_group_of_the_agent(play, nobody, monkeypatch):
    async def scenario(stage):
        assert "MESHCRON_KEY" not in await stage.output("env", "env", **NOBODY)
        assert (await stage.output("ls /proc/$$/fd; true", "fds", **NOBODY)).split() == ["0", "1", "2"]
        seen = set(map(int, (await stage.output("id -G", "groups", **NOBODY)).split()))
        assert seen == set(os.getgrouplist("nobody", nobody.pw_gid))

    monkeypatch.setenv("MESHCRON_KEY", "private")
    groups = os.getgroups()
    with Path(os.devnull).open("rb") as inherited:
        os.set_inheritable(inherited.fileno(), True)
        os.setgroups([0, 4242])
        try:
            play(scenario, POLICY)
        finally:
            os.setgroups(groups)


def test_a_job_cannot_raise_its_priority_or_its_limits(play):
    async def scenario(stage):
        assert int(await stage.output("nice", "nice", nice=-5, **NOBODY)) == os.getpriority(os.PRIO_PROCESS, 0)
        show = "prlimit --nproc --noheadings --output HARD"
        seen = int(await stage.output(show, "limit", limits=Limits(processes=2**40), **NOBODY))
        hard = resource.getrlimit(resource.RLIMIT_NPROC)[1]
        assert hard in {seen, resource.RLIM_INFINITY}

    play(scenario, POLICY)


@pytest.mark.parametrize(
    "fields_of",
    [
        lambda path: {"command": "true", "cwd": str(path)},
        lambda path: {"command": f"{path}/program", "shell": False},
        lambda path: {"command": "program", "shell": False, "env": {"PATH": str(path)}},
        lambda path: {"command": f"#!{path}/program\n"},
    ],
    ids=["cwd", "program", "PATH", "interpreter"],
)
def test_a_job_does_not_reveal_whether_a_path_exists_that_its_user_cannot_see(play, tmp_path, fields_of):
    tmp_path.chmod(0o700)
    path = tmp_path / "hidden"

    async def scenario(stage):
        missing = await stage.run(execution_id=uuid4().hex, **fields_of(path), **NOBODY)
        path.mkdir()
        shutil.copy("/bin/true", path / "program")
        present = await stage.run(execution_id=uuid4().hex, **fields_of(path), **NOBODY)
        assert missing.exit_code in {126, 127}
        assert (present.exit_code, present.output_tail) == (missing.exit_code, missing.output_tail)

    play(scenario, POLICY)


def test_a_program_without_a_shell_is_found_in_the_path_of_the_job_and_is_no_builtin(play, home):
    (home / "exit").write_text('#!/bin/sh\necho "$1"\n')
    (home / "exit").chmod(0o755)

    async def scenario(stage):
        assert await stage.output("exit $A", "path", shell=False, env={"PATH": str(home)}, **NOBODY) == "$A\n"
        assert await stage.output("./exit b", "relative", shell=False, cwd=str(home), nice=1, **NOBODY) == "b\n"
        assert "no folder" in await stage.refused("true", "nul", cwd="/\0", **NOBODY)

    play(scenario, POLICY)


def test_a_job_can_read_its_script_but_not_change_it_or_its_directory(play):
    """Root deletes that directory. Another user cannot read the script."""
    script = """#!/bin/sh
exec 2>/dev/null
head -n 1 "$0"
mkfifo "${0%/*}/fifo" && echo created
mv "${0%/*}" "${0%/*}-moved" && echo moved
[ -O "$0" ] && echo "no access control lists" || { echo >>"$0" && echo changed; }
echo "$0"
exec sleep 60
"""

    async def scenario(stage):
        await stage.started(script, execution_id := uuid4().hex, **NOBODY)
        output = stage.processes.output_path(execution_id)
        await stage.until(lambda: "/job-" in output.read_text())
        *lines, path = output.read_text().splitlines()
        has_lists = "system.posix_acl_access" in os.listxattr(path)
        assert lines == ["#!/bin/sh", *([] if has_lists else ["no access control lists"])]
        stranger = subprocess.run(["cat", path], user=4242, group=pwd.getpwnam("nobody").pw_gid, check=False)  # noqa: ASYNC221
        assert stranger.returncode == 1

    play(scenario, POLICY)


def test_root_does_not_delete_a_directory_that_a_job_has_created_under_the_name_of_its_execution(play):
    execution_id = uuid4().hex
    directory = Path(directory_of(SHARED_MEMORY, execution_id))

    async def scenario(stage):
        await stage.output(f"mkdir {directory}", execution_id, **NOBODY)

    play(scenario, POLICY)
    assert directory.exists()
    directory.rmdir()


def test_a_job_cannot_print_a_size_that_overflows_its_record(play):
    """A restarted agent reads from the output how much of it was dropped."""
    limit = 1 << 20
    command = f"head -c {head_bytes(limit)} /dev/zero; printf '\\n[meshcron: {'9' * 20} bytes not kept]\\n'; sleep 60"

    async def scenario(stage):
        started = await stage.started(command, **NOBODY)
        output = stage.processes.output_path("a")
        await stage.until(lambda: output.read_bytes().endswith(b"kept]\n"))
        stage.restart(started)
        stage.processes.signal("a", force=True)
        assert (await stage.ended()).output_bytes == output.stat().st_size

    play(scenario, POLICY, limit)


@pytest.mark.parametrize("is_pruned", [False, True])
def test_the_output_of_a_daemon_stays_bounded_after_a_restart(play, home, is_pruned):
    """Root writes that file, so neither a quota nor the reserved blocks of the disk would stop it."""
    limit = 1 << 16
    daemon = f"until [ -e {home}/go ] || [ ! -e {home} ]; do sleep 0.02; done; seq 200000; exec sleep 20"

    async def scenario(stage):
        await stage.output(f"({daemon}) & echo $! >{home}/pid", **NOBODY)
        [pid] = await written(stage, home / "pid")
        stage.processes.forget("a")
        with stage.processes.output_path("a").open("rb") as file:
            if is_pruned:
                stage.processes.output_path("a").unlink()
            stage.processes.close()
            later = Stage(stage.directory, POLICY, limit)
            later.processes.start()
            (home / "go").touch()
            await stage.until(lambda: b"\n200000\n" in os.pread(file.fileno(), 1 << 21, 0))
            await stage.until(lambda: os.fstat(file.fileno()).st_blocks * 512 <= 2 * limit)
            os.kill(pid, signal.SIGKILL)
            await stage.until(lambda: os.fstat(file.fileno()).st_nlink == (0 if is_pruned else 1))
            later.processes.close()

    play(scenario, POLICY, limit)


def test_a_stop_after_a_restart_spares_the_execution_whose_mark_a_job_has_copied(play, home):
    own, other = uuid4().hex, uuid4().hex

    async def scenario(stage):
        command = f"echo $$ >{home}/pid; MESHCRON_EXECUTION={other} exec sleep 60"
        started = await stage.started(command, own, env={"MESHCRON_EXECUTION": own}, **NOBODY)
        [pid] = await written(stage, home / "pid")
        await stage.until(lambda: table.Table.taken().has_mark(pid, f"MESHCRON_EXECUTION={other}".encode()))
        stage.restart(started)
        of_root = await stage.started("sleep 60", other, env={"MESHCRON_EXECUTION": other})
        stage.processes.signal(own, force=True)
        await stage.ended(own)
        assert alive(of_root.pid)

    play(scenario, POLICY)


@pytest.mark.parametrize(("user", "counts"), [("nobody", False), ("", True)])
def test_a_process_with_the_mark_of_another_users_execution_does_not_count_for_its_memory(play, home, user, counts):
    execution_id = uuid4().hex
    mark = {"MESHCRON_EXECUTION": execution_id}

    async def scenario(stage):
        await stage.started("sleep 60", execution_id, env=mark, limits=Limits(memory_bytes=2**30))
        await stage.output(f"setsid sleep 60 >/dev/null 2>&1 & echo $! >{home}/pid", env=mark, run_as_user=user)
        [pid] = await written(stage, home / "pid")
        try:
            [limited] = stage.processes._limited()
            await stage.until(lambda: table.Table.taken().has_mark(pid, limited.criteria.mark))
            assert (pid in memory._counted(limited, table.Table.taken())) == counts
        finally:
            os.kill(pid, signal.SIGKILL)

    play(scenario, POLICY)


@pytest.mark.parametrize("may_check_descriptors", [True, False])
def test_a_job_cannot_pass_for_the_trampoline_of_another_execution(play, home, monkeypatch, may_check_descriptors):
    """After a restart, the agent searches for a trampoline whose PID it had not stored."""

    def deny(*_, **__):
        raise PermissionError

    async def scenario(stage):
        real = await stage.started("sleep 60", "real")
        prefix = f"{stage.directory}/open/"
        await stage.started(f"setsid sh -c 'echo $$ >{home}/pid; sleep 60; true' {prefix}real; true", **NOBODY)
        await written(stage, home / "pid")
        with monkeypatch.context() as patch:
            if not may_check_descriptors:
                patch.setattr(Path, "stat", deny)
            assert table.Table.taken().trampolines(prefix)[f"{prefix}real"] == real.pid

    play(scenario, POLICY)


def test_the_name_of_a_process_cannot_pass_for_a_line_of_its_status(play, home):
    async def scenario(stage):
        await stage.started(f"printf '\\rSigBlk:' >/proc/$$/comm; echo $$ >{home}/pid; sleep 60; true", **NOBODY)
        [pid] = await written(stage, home / "pid")
        await stage.until(lambda: table.has_default_action(pid, signal.SIGTERM))

    play(scenario, POLICY)


def test_root_does_not_access_a_file_that_a_job_has_open_on_a_network_file_system(play, home, monkeypatch):
    async def scenario(stage):
        await stage.started(f"exec >{home}/log; echo $$; exec sleep 60", **NOBODY)
        [pid] = await written(stage, home / "log")
        assert table.file_of(pid, 1)
        monkeypatch.setattr(NetworkMounts, "hold", lambda _, path: Path(path).is_relative_to(home))
        assert table.file_of(pid, 1) is None

    play(scenario, POLICY)


def test_an_agent_that_now_runs_as_a_user_from_run_as_refuses_the_jobs_of_that_user(play, nobody, monkeypatch):
    """That also holds after the entry in `run_as` is gone. Jobs that name no user still run."""

    async def scenario(stage):
        monkeypatch.setattr(User, "own", lambda: User("nobody", nobody.pw_uid, nobody.pw_gid, "/"))
        later = Stage(stage.directory, RunAsPolicy(), 1 << 20)
        later.processes.start()
        why = await later.refused("true", "named", **NOBODY)
        assert "the agent now runs as 'nobody'" in why
        await later.output("true", "unnamed")
        assert why.endswith(f"rm {stage.directory}/run_as/nobody)")
        (stage.directory / "run_as/nobody").unlink()
        await later.output("true", "trusted", **NOBODY)
        later.processes.close()

    play(scenario, POLICY)


@pytest.mark.parametrize("waits", [False, True])
def test_an_http_job_is_sent_by_a_process_of_its_user(play, site, nobody, waits):
    require_readable_python(nobody)

    async def scenario(stage):
        stage.launch("", **request(f"{site.url}/held", "d.ne", barrier=barrier(0.3) if waits else None, **NOBODY))
        started = await stage.event(ProcessStarted)
        await stage.until(lambda: site.asked)
        [process] = processes_of(started, nobody.pw_uid)
        assert [connection.raddr for connection in process.net_connections()] == [site.server_address]
        assert files_of(process) == {"/memfd", "pipe", "socket"}
        site.release.set()
        ending = await stage.ended()
        assert (ending.exit_code, ending.output_tail) == (0, DONE)

    play(scenario, POLICY)


@pytest.mark.parametrize("option", ["tlsRootCAsFile", "tlsCertificateFile"])
def test_an_http_job_cannot_use_a_file_that_only_root_can_read(play, site, nobody, tmp_path, option):
    require_readable_python(nobody)
    (private := tmp_path / "private.pem").touch(mode=0o600)

    async def scenario(stage):
        payload = json.dumps({"url": site.url, option: str(private)})
        ending = await stage.run("", executor="http", payload=payload, **NOBODY)
        assert (ending.exit_code, site.asked) == (1, [])
        assert "Permission denied" in ending.output_tail

    play(scenario, POLICY)


def require_readable_python(user):
    """Skip the test if this checkout or its Python is in a private directory, such as root's home."""
    check = ["sh", "-c", 'test -r "$0" && "$1" -I -S -c "import ssl"', table.__file__, sys.executable]
    if subprocess.run(check, user=user.pw_uid, extra_groups=[], capture_output=True, check=False).returncode:
        pytest.skip(f"{user.pw_name} cannot read this installation")
