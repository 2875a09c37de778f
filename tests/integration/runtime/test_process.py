"""Real commands: how they are started, the environment that they get, and how their results are reported."""

from __future__ import annotations

import asyncio
import errno
import os
import pwd
import shlex
import signal as signals
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from meshcron.core.events import ProcessEnded, ProcessLost, ProcessNotStarted, ProcessStarted
from meshcron.domain.model import Limits
from meshcron.runtime.processes import processes
from meshcron.runtime.processes.host import reaper
from meshcron.runtime.processes.host.table import ProcessStat, Table, children, process_stat
from meshcron.runtime.processes.output import OutputFile
from meshcron.runtime.processes.starts import PENDING_SPAWNS_MAX
from tests.integration.agent.real_agent import until_there
from tests.users import OTHER_USER

Play = Callable[..., None]
Stage = Any

LONG_SECONDS = 60
"""A duration that is longer than any wait in these tests."""

NICE = os.getpriority(os.PRIO_PROCESS, 0)
"""The niceness of the test process, read before any agent in a test raises its priority."""


def own_fds() -> set[str]:
    return {entry.name for entry in Path("/proc/self/fd").iterdir()}


def zombies() -> list[int]:
    """The children of this process that have ended and were not reaped."""
    stats = [process_stat(int(entry.name)) for entry in Path("/proc").iterdir() if entry.name.isdigit()]
    return [stat.pid for stat in stats if stat and stat.parent == os.getpid() and stat.state == "Z"]


@pytest.mark.parametrize(
    ("command", "exit_code", "signal"),
    [
        ("true", 0, None),
        ("exit 3", 3, None),
        ("exit 255", 255, None),
        ("no-such-program-anywhere", 127, None),
        ("kill -KILL $$", None, 9),
        ("kill -TERM $$", None, 15),
        ("kill -SEGV $$", None, 11),
        ("kill -INT $$", None, 2),
        ("kill -PIPE $$", None, 13),
        ("kill -TERM 0; sleep 9", None, 15),
        ("exit 200", 200, None),
    ],
)
def test_the_result_of_a_command_has_its_exit_code_or_signal(
    play: Play, command: str, exit_code: int | None, signal: int | None
) -> None:
    """A command exits or is killed by a signal, and its result says which. This also works if the signal goes to the
    whole process group, because the trampoline survives it."""

    async def scenario(stage: Stage) -> None:
        ending = await stage.run(command)
        assert (ending.exit_code, ending.signal) == (exit_code, signal)

    play(scenario)


def test_exit_code_143_is_distinguished_from_death_by_sigterm(play: Play) -> None:
    """Shells use 143 for a death by SIGTERM, but a JVM also exits normally with that code. The test is skipped if this
    machine's `/bin/sh` does not report deaths by signal."""

    async def scenario(stage: Stage) -> None:
        if not stage.processes._shell_reports:
            pytest.skip("this machine's /bin/sh does not report deaths")
        assert (await stage.run("exit 143")).exit_code == 143
        assert (await stage.run("kill -TERM $$", "b")).signal == 15

    play(scenario)


def test_the_result_has_the_signal_if_the_trampoline_of_a_job_is_killed(play: Play) -> None:
    """The OOM killer or a user kills a job's trampoline, which then cannot record a result. The agent is the
    trampoline's parent process, so it still learns the signal."""

    async def scenario(stage: Stage) -> None:
        started = await stage.started("echo ready; exec sleep 30")
        await stage.until(lambda: stage.processes.read_output("a", 0, 100)[0])
        os.kill(started.pid, 9)
        assert (await stage.ended()).signal == 9
        os.killpg(started.pid, 9)  # the command it left behind

    play(scenario)


def test_an_unreadable_output_does_not_block_the_result(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    """Reading the end of the output fails with an I/O error. The exit code is still reported, and the error replaces
    the output."""

    def bad(_: OutputFile) -> str:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(OutputFile, "tail", bad)

    async def scenario(stage: Stage) -> None:
        ending = await stage.run("echo hi; exit 3")
        assert ending.exit_code == 3
        assert ending.output_tail == "(meshcron cannot read the end of this output: Input/output error)"

    play(scenario)


def test_an_execution_with_an_unreadable_exit_status_is_lost(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    """The read error is permanent, so waiting for the status would occupy the slot forever."""

    def bad(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(processes, "ending_of", bad)

    async def scenario(stage: Stage) -> None:
        stage.launch("true")
        lost = await stage.event(ProcessLost)
        assert lost.why == "its process is gone, and its exit status cannot be read: Input/output error"

    play(scenario)


def test_a_result_is_reported_even_if_the_job_leaves_a_process_of_another_user_behind(
    play: Play, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A job leaves a process of another user behind, as `sudo -b` does. The agent gets a permission error when it
    checks for remaining processes. It still reports the job's exit code."""

    def forbidden(*_: object) -> None:
        raise PermissionError(errno.EPERM, "Operation not permitted")

    # The file system cannot tell whether the output is still open, so the agent probes the process group.
    monkeypatch.setattr(OutputFile, "has_writers", lambda _: None)
    monkeypatch.setattr(os, "killpg", forbidden)

    async def scenario(stage: Stage) -> None:
        assert (await stage.run("exit 3")).exit_code == 3

    play(scenario)


def test_the_start_event_identifies_the_process_by_pid_and_start_time(play: Play) -> None:
    """`ProcessStarted` has the pid and start time that `/proc` shows for the job's first process. The only other event
    of the execution is `ProcessEnded`."""

    async def scenario(stage: Stage) -> None:
        before = time.time_ns() // 1000
        started = await stage.started("read line; exit 5", payload="x\n")
        stat = process_stat(started.pid)
        ending = await stage.ended()
        assert before <= started.started_wall_us <= ending.finished_wall_us <= time.time_ns() // 1000
        if stat:  # it may have ended already
            assert (stat.session, stat.start) == (started.pid, started.process_start)
        assert [type(event) for event in stage.events] == [ProcessStarted, ProcessEnded]

    play(scenario)


def test_a_job_does_not_inherit_the_environment_of_the_agent(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    """A job gets only its own variables and the few that cron sets."""
    monkeypatch.setenv("AGENT_SECRET", "x")
    user = pwd.getpwuid(os.geteuid())
    hostile = 'it\'s "$HOME" `id`\n\\ end'

    async def scenario(stage: Stage) -> None:
        lines = (await stage.output("env -0 | tr '\\n\\0' '\\t\\n'", env={"A": hostile, "EMPTY": ""})).splitlines()
        seen = dict(line.split("=", 1) for line in lines)
        assert seen.pop("A") == hostile.replace("\n", "\t")
        assert seen.pop("PATH").startswith("/usr/local/")
        for noise in ("PWD", "SHLVL", "_"):  # the shell's own
            seen.pop(noise, None)
        assert seen == {
            "EMPTY": "",
            "HOME": user.pw_dir,
            "LOGNAME": user.pw_name,
            "SHELL": "/bin/sh",
            "USER": user.pw_name,
        }

    play(scenario)


def test_a_job_can_override_path_and_home(play: Play) -> None:

    async def scenario(stage: Stage) -> None:
        assert await stage.output('echo "$PATH $HOME"', env={"PATH": "/bin", "HOME": "/x"}) == "/bin /x\n"

    play(scenario)


def test_a_job_inherits_no_descriptors_signals_or_terminal(play: Play) -> None:
    """A job has three file descriptors, no ignored or blocked signal, its own session, and umask 077."""
    inherited = os.dup(2)
    os.set_inheritable(inherited, True)

    async def scenario(stage: Stage) -> None:
        fds = await stage.output("ls /proc/self/fd")
        assert fds.split() == ["0", "1", "2", "3"]  # 3: the directory that ls itself reads
        masks = await stage.output("grep -E '^Sig(Ign|Blk)' /proc/self/status", "b")
        assert [int(mask, 16) for mask in masks.split()[1::2]] == [0, 0]
        session = await stage.output("cut -d' ' -f6 /proc/$$/stat; umask", "c")
        trampoline = [event for event in stage.events if isinstance(event, ProcessStarted)][-1]
        assert session.split() == [str(trampoline.pid), "0077"]

    try:
        play(scenario)
    finally:
        os.close(inherited)


def test_a_job_reads_its_payload_from_standard_input(play: Play) -> None:
    """The payload arrives complete and unchanged. A job without a payload reads end of file at once."""
    payload = "first\nänd \x01\n" + "x" * 60_000

    async def scenario(stage: Stage) -> None:
        assert await stage.output("cat", payload="first\nänd \x01\n") == "first\nänd \x01\n"
        assert await stage.output("cat < /dev/stdin | wc -c", "b", payload=payload) == f"{len(payload.encode())}\n"
        assert await stage.output("cat; echo end", "c") == "end\n"

    play(scenario)


def test_the_working_directory_is_home_unless_the_job_sets_one(play: Play, tmp_path: Path) -> None:
    """A directory name may contain spaces and quotes."""
    odd = tmp_path / "it's a -folder"
    odd.mkdir()
    home = pwd.getpwuid(os.geteuid()).pw_dir
    usual = home if Path(home).is_dir() else "/"

    async def scenario(stage: Stage) -> None:
        assert await stage.output("pwd") == f"{usual}\n"
        assert await stage.output("pwd; echo ${OLDPWD-none}", "b", cwd=str(odd)) == f"{odd}\nnone\n"

    play(scenario)


def test_without_a_shell_arguments_are_not_expanded(play: Play) -> None:
    """With `shell = false`, variables and globs are passed literally, and the exit code is that of the program."""

    async def scenario(stage: Stage) -> None:
        assert await stage.output("printf '%s,' '$HOME' a\\ b *", shell=False) == "$HOME,a b,*,"
        assert (await stage.run("false", "b", shell=False)).exit_code == 1
        assert (await stage.run("/bin/sh -c 'exit 9'", "c", shell=False)).exit_code == 9

    play(scenario)


@pytest.mark.parametrize(
    ("command", "fields", "expected"),
    [
        ("echo \0", {}, "NUL"),
        ("echo " + "x" * 200_000, {}, "131071 bytes"),
        ("true", {"env": {"BIG": "x" * 200_000}}, "131071 bytes"),
        ("true", {"env": {f"BIG{n}": "x" * 100_000 for n in range(40)}}, "too long together"),
        ("true", {"env": {"A=B": "x"}}, "not the name of a variable"),
        ("true", {"env": {"BASH_FUNC_x%%": "() { :; }"}}, "not the name of a variable"),
        ("true", {"env": {"A": "\0"}}, "NUL"),
        ("true", {"env": {"A": "\ud800"}}, "surrogate"),
        ("true", {"cwd": "/no/such/folder"}, "no folder '/no/such/folder'"),
        ("true", {"cwd": "/etc/passwd"}, "no folder"),
        ("true", {"cwd": "/\0"}, "no folder"),
        ("no-such-program", {"shell": False}, "no program 'no-such-program'"),
        ("./no-such", {"shell": False, "cwd": "/"}, "no program './no-such'"),
        ("echo 'open", {"shell": False}, "quotation"),
        ("  ", {"shell": False}, "empty"),
        ("true", {"run_as_user": "no-such-user"}, "may not run jobs as 'no-such-user'"),
        pytest.param(
            "true",
            {"run_as_user": OTHER_USER},
            f"may not run jobs as '{OTHER_USER}'",
            id="true-fields16-may not run jobs as 'daemon'",
        ),
        ("true", {"execution_id": "../x"}, "not an execution id"),
    ],
)
def test_an_invalid_launch_is_refused_with_a_reason(
    play: Play, command: str, fields: dict[str, Any], expected: str
) -> None:
    """A command cannot be started, for example because it contains a NUL byte or is too long. The only event is
    `ProcessNotStarted`, and no directory is left behind."""

    async def scenario(stage: Stage) -> None:
        execution_id = fields.get("execution_id", "a")
        why = await stage.refused(command, **fields)
        assert expected in why
        assert stage.events == [ProcessNotStarted(execution_id, why)]
        assert not list((stage.directory / "open").iterdir())

    play(scenario)


def test_a_disk_error_before_the_spawn_is_reported_as_not_started(play: Play) -> None:
    """The test simulates a failed disk by replacing the directory for open executions with a file."""

    async def scenario(stage: Stage) -> None:
        (stage.directory / "open").rmdir()
        (stage.directory / "open").write_text("in the way")
        assert "Not a directory" in await stage.refused("true")

    play(scenario)


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[None]:
    """Mount a file system of 1 MiB on the test's directory."""
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m,mode=700", "meshcron-test", tmp_path], check=True)
    yield
    subprocess.run(["umount", tmp_path], check=True)


@pytest.mark.skipif(os.geteuid() != 0, reason="mounting a tmpfs needs root")
@pytest.mark.usefixtures("small_disk")
def test_a_full_disk_is_named_in_the_reason_of_a_failed_run(play: Play, tmp_path: Path) -> None:
    """A job that fails on a full disk gets a reason that names the disk. A job whose output cannot be stored still
    succeeds."""

    async def scenario(stage: Stage) -> None:
        with suppress(OSError), (tmp_path / "filler").open("wb", buffering=0) as filler:
            while filler.write(b"x" * 4096):
                pass
        ending = await stage.run(f"echo hello >{tmp_path}/file")
        assert (ending.exit_code, ending.output_tail) == (1, "")
        assert await stage.output("head -c 1000000 /dev/zero", "verbose") == ""
        why = (await stage.event(ProcessEnded)).why
        assert why == f"exit code 1; the disk of {tmp_path} is full: free some space"
        (tmp_path / "filler").unlink()
        assert await stage.output("echo hello", "b") == "hello\n"

    play(scenario)


def test_niceness_applies_to_the_job_but_not_to_its_trampoline(play: Play) -> None:

    async def scenario(stage: Stage) -> None:
        command = "cut -d' ' -f19 /proc/$$/stat; cut -d' ' -f19 /proc/$PPID/stat"
        seen = await stage.output(command, nice=7)
        assert seen.split() == ["7", str(NICE)]

    play(scenario)


HOG = "import sys, time; held = b'x' * int(sys.argv[1]) * 1_000_000; time.sleep(60)"
"""A program that holds the given number of megabytes for a minute."""

RESERVES = "import mmap; held = mmap.mmap(-1, 4 << 30, prot=mmap.PROT_READ); print(len(held))"
"""A program that reserves 4 GiB and uses nothing of it, as the runtimes of Go and Java do."""


def test_the_memory_of_all_processes_counts_together(play: Play) -> None:
    """Three processes of 60 MB in a job that may use 150 MB: all of them are killed, and the record says why."""

    async def scenario(stage: Stage) -> None:
        hog = f'{shlex.quote(sys.executable)} -c "{HOG}" 60'
        started = await stage.started(f"{hog} & {hog} & {hog}", limits=Limits(memory_bytes=150_000_000))
        over = await stage.event(ProcessEnded)
        assert over.ending.signal == signals.SIGKILL
        assert over.why.startswith("memory limit: its processes used ")
        assert not Table.taken().left_behind(started.pid, started.process_start)

    play(scenario)


def test_memory_that_is_only_reserved_does_not_count(play: Play) -> None:
    """A Go or Java program reserves gigabytes at startup, and must still run within a limit of 100 MB."""

    async def scenario(stage: Stage) -> None:
        command = f'{shlex.quote(sys.executable)} -c "{RESERVES}"; sleep 1.5'
        assert await stage.output(command, limits=Limits(memory_bytes=100_000_000)) == f"{4 << 30}\n"

    play(scenario)


def test_shared_memory_counts_once(play: Play) -> None:
    """A program of 60 MB forks into four processes, as a database does. They share their pages, so a limit of 150 MB is
    enough."""

    async def scenario(stage: Stage) -> None:
        forks = "import os, time; held = bytearray(60_000_000); os.fork(); os.fork(); time.sleep(2.5)"
        ending = await stage.run(f'{shlex.quote(sys.executable)} -c "{forks}"', limits=Limits(memory_bytes=150_000_000))
        assert ending.exit_code == 0

    play(scenario)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root: only root is not bound by RLIMIT_NPROC")
def test_a_process_limit_for_root_is_refused(play: Play) -> None:
    """The kernel ignores RLIMIT_NPROC for root, so the limit would only appear to protect against a fork bomb."""

    async def scenario(stage: Stage) -> None:
        assert "run_as_user" in await stage.refused("true", limits=Limits(processes=50))

    play(scenario)


def test_background_children_are_not_waited_for(play: Play) -> None:
    """`sleep 30 & echo done` ends at once, and the background child can still be killed afterwards."""

    async def scenario(stage: Stage) -> None:
        ending = await stage.run("sh -c 'sleep 30; :' & echo $!")
        child = int(ending.output_tail)
        assert process_stat(child) is not None
        stage.processes.signal("a", force=True)
        await stage.until(lambda: process_stat(child) is None)

    play(scenario)


def test_an_execution_that_is_launched_repeatedly_runs_only_once(play: Play, tmp_path: Path) -> None:
    """Nothing may start twice (P1). A repeated launch is ignored while the execution is running. After the execution
    has ended, a repeated launch runs nothing, and is reported as lost."""
    trace = tmp_path / "trace"

    async def scenario(stage: Stage) -> None:
        command = f"echo x >> {trace}; cat"
        stage.launch(command)
        stage.launch(command)
        await stage.ended()
        stage.launch(command)
        await stage.event(ProcessLost)
        assert trace.read_text() == "x\n"
        assert [type(event) for event in stage.events] == [ProcessStarted, ProcessEnded, ProcessLost]

    play(scenario)


def test_an_execution_that_is_stopped_before_its_process_is_spawned_never_runs(play: Play, tmp_path: Path) -> None:
    """An execution is queued to be started, and is stopped while it is still in the queue. Its command never runs, and
    it is reported as not started."""

    async def scenario(stage: Stage) -> None:
        stage.launch(f"touch {tmp_path}/ran")
        stage.processes.signal("a", force=False)
        assert stage.events == [ProcessNotStarted("a", "stopped before it was started")]
        assert (await stage.run("true", "b")).exit_code == 0
        assert not (tmp_path / "ran").exists()

    play(scenario)


def test_a_burst_of_launches_is_started_in_batches(play: Play) -> None:
    """Fifty simultaneous launches do not block the event loop, and all of them succeed."""

    async def scenario(stage: Stage) -> None:
        names = [f"e{number}" for number in range(50)]
        for name in names:
            stage.launch("true", name)
        seen = 0
        while seen < len(names):
            await asyncio.sleep(0)
            now = sum(isinstance(event, ProcessStarted) for event in stage.events)
            assert now - seen <= PENDING_SPAWNS_MAX
            seen = now
        for name in names:
            assert (await stage.ended(name)).exit_code == 0

    play(scenario)


def test_executions_leak_no_descriptors_zombies_or_files(play: Play) -> None:
    """The test launches 200 executions, of which some are refused and the others fail, and then forgets them all."""

    async def scenario(stage: Stage) -> None:
        await stage.run("true", "first")
        stage.processes.forget("first")
        before = own_fds()
        for number in range(200):
            stage.launch("exit 1" if number % 3 else "\0", f"e{number}", payload="x" * (number % 2))
        for number in range(200):
            if number % 3:
                await stage.ended(f"e{number}")
            stage.processes.forget(f"e{number}")
        assert own_fds() == before
        started = {event.pid for event in stage.events if isinstance(event, ProcessStarted)}
        assert len(started) >= 100
        assert not started & set(zombies())
        await stage.until(lambda: not zombies())  # what an earlier test left may end in this instant
        assert not list((stage.directory / "kept").iterdir())

    play(scenario)


async def orphaned(stage: Stage) -> int:
    """Run a job that leaves a daemon behind, and return the daemon's pid."""
    there = stage.directory.with_name("there")
    daemon = f"echo $$; touch {there}; exec sleep {LONG_SECONDS} >/dev/null 2>&1"
    return int((await stage.run(f"(setsid sh -c '{daemon}' &) ; {until_there(there)}")).output_tail)


def test_the_agent_reaps_a_daemon_that_a_job_left_behind(play: Play) -> None:
    """The daemon becomes a child process of the agent. When it ends, long after the job, no zombie remains."""

    async def scenario(stage: Stage) -> None:
        orphan = await orphaned(stage)
        stat = process_stat(orphan)
        assert stat is not None
        assert stat.parent == os.getpid()
        os.kill(orphan, signals.SIGKILL)
        await stage.until(lambda: process_stat(orphan) is None)

    play(scenario)


def test_an_inherited_child_process_does_not_keep_the_agent_from_reaping_zombies(
    play: Play, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After `sleep 3 & exec meshcron up`, the agent has a child process that it did not start. That child ends and
    becomes a zombie. The agent still reaps the processes that jobs leave behind, and reaps that child after a timeout.
    """
    monkeypatch.setattr(reaper, "UNCLAIMED_SECONDS", LONG_SECONDS)
    # Once this child has ended, the kernel always reports it first.
    left = os.posix_spawn("/bin/sh", ["sh", "-c", "sleep 0.1 & exit 3"], {})

    async def scenario(stage: Stage) -> None:
        orphan = await orphaned(stage)
        os.kill(orphan, signals.SIGKILL)
        await stage.until(lambda: process_stat(orphan) is None)
        assert process_stat(left) is not None
        monkeypatch.setattr(reaper, "UNCLAIMED_SECONDS", 3.0)
        # A child that other code waits for keeps its exit status.
        other = await asyncio.create_subprocess_exec("/bin/sh", "-c", "sleep 1; exit 7")
        await stage.until(lambda: process_stat(left) is None and not zombies())
        assert await other.wait() == 7
        assert (await stage.run("exit 5", "b")).exit_code == 5

    play(scenario)


def test_the_agent_reaps_an_inherited_child_process_even_if_it_has_run_no_job(
    play: Play, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The agent inherits a child process if a script starts one and then runs `exec meshcron up`."""
    monkeypatch.setattr(reaper, "UNCLAIMED_SECONDS", 0.5)
    left = os.posix_spawn("/bin/sh", ["sh", "-c", "exit 3"], {})

    async def scenario(stage: Stage) -> None:
        await stage.until(lambda: process_stat(left) is None)

    play(scenario)


def test_reaping_is_retried_after_running_out_of_descriptors(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    """A child process of the agent has ended. The first attempt to read the process table fails with EMFILE, and a
    later attempt reaps the child."""
    monkeypatch.setattr(reaper, "UNCLAIMED_SECONDS", 0.5)
    refusals = [OSError(errno.EMFILE, "Too many open files")]

    def seen() -> list[ProcessStat]:
        if refusals:
            raise refusals.pop()
        return children()

    monkeypatch.setattr(reaper, "children", seen)
    left = os.posix_spawn("/bin/sh", ["sh", "-c", "exit 3"], {})

    async def scenario(stage: Stage) -> None:
        await stage.until(lambda: process_stat(left) is None)
        assert not refusals

    play(scenario)


def test_reaping_does_not_take_the_exit_status_of_other_subprocesses(play: Play) -> None:
    """The agent also starts subprocesses that are not jobs. The code that started such a process must still get its
    exit status."""

    async def scenario(stage: Stage) -> None:
        stage.launch("sleep 0.5")
        other = await asyncio.create_subprocess_exec("/bin/sh", "-c", "exit 7")
        await stage.ended()
        assert await other.wait() == 7

    play(scenario)


def test_execution_directories_are_private(play: Play) -> None:
    """Only the agent's user has access: directories have mode 0700, and files 0600."""

    async def scenario(stage: Stage) -> None:
        await stage.run("echo secret")
        modes = {path.relative_to(stage.directory): path.stat().st_mode & 0o777 for path in stage.directory.rglob("*")}
        assert stage.directory.stat().st_mode & 0o777 == 0o700
        assert modes == {
            Path("open"): 0o700,
            Path("kept"): 0o700,
            Path("spare"): 0o700,
            Path("written"): 0o700,
            Path("open/a"): 0o700,
            Path("open/a/output"): 0o600,
            Path("open/a/status"): 0o600,
        }

    play(scenario)
