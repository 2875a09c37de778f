"""Jobs in containers, with a stand-in for the client. systemd/test_container_exec.py uses the real engines."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec import UNSET

from meshcron.core.events import ProcessEnded
from meshcron.runtime.processes import processes
from meshcron.runtime.processes.container.host_side import HostCommand, HostSide
from meshcron.runtime.processes.container.inside import Inside, namespace_of
from meshcron.runtime.processes.host import syscalls
from meshcron.runtime.processes.host.table import Table, arguments_of, process_stat
from tests.fake_engine import fake_engine
from tests.integration.agent.real_agent import wait_for
from tests.integration.runtime.job_processes import alive, barrier, written

Play = Callable[..., None]
Stage = Any

SERVICE = {"com.docker.compose.service": "web"}
CAT, HEAD, SLEEP = shutil.which("cat"), shutil.which("head"), shutil.which("sleep")


@pytest.fixture
def client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The script that the fake `docker exec` runs. The processes of the fake containers are never visible."""
    fake_engine(tmp_path / "docker", {"db": {}, "web-1": SERVICE, "web-2": SERVICE})
    monkeypatch.setenv("PATH", str(tmp_path))
    return tmp_path / "docker.exec"


@pytest.mark.parametrize("is_early", [False, True])
def test_docker_exec_gets_the_arguments_variables_and_payload_of_the_job(
    play: Play, client: Path, monkeypatch: pytest.MonkeyPatch, is_early: bool
) -> None:
    """The job's variables are passed only through `--env-file`. The cluster key is not passed at all."""
    monkeypatch.setenv("DOCKER_HOST", "agent")
    monkeypatch.setenv("MESHCRON_KEY", "secret")
    client.write_text(f'printf "%s\\n" "$@" "$DOCKER_HOST,$A,$MESHCRON_KEY"; {CAT} "${{2#*=}}" -; exit 7')
    fields = {"env": {"DOCKER_HOST": "job", "A": " '#b' "}, "run_as_user": "app", "cwd": "/in", "payload": "input"}

    async def scenario(stage: Stage) -> None:
        ending = await stage.run("a; b", container="db", barrier=barrier(0.2) if is_early else None, **fields)
        lines = [line for line in ending.output_tail.split("\n") if not line.startswith("--detach-keys=")]
        assert lines == [
            *("exec", "--env-file=/proc/self/fd/3", "--user=app", "--workdir=/in", "--interactive", b"db".hex()),
            *("/bin/sh", "-c", "a; b", "agent,,", "DOCKER_HOST=job", "A= '#b' ", "input"),
        ]
        assert ending.exit_code == 7

    play(scenario)


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"container": "cache"}, "no container 'cache' is running on this machine (start it, or correct the name)"),
        ({"container": "web"}, "several containers match 'web': web-1 (docker), web-2 (docker)"),
        ({"container": "db", "must_stop": True}, "need an agent that can stop processes in db, but the agent"),
    ],
)
def test_a_container_job_fails_to_start_if_its_container_is_missing_or_ambiguous(
    play: Play, client: Path, fields: dict[str, Any], why: str
) -> None:
    """The job also fails if it must be stoppable, but the agent cannot stop processes in the container."""
    client.write_text("echo started")

    async def scenario(stage: Stage) -> None:
        ended = await stage.event(ProcessEnded, stage.launch("true", **fields))
        assert why in ended.why
        assert (ended.ending.exit_code, ended.ending.output_tail) == (126, f"meshcron: {ended.why}\n")

    play(scenario)


def test_a_container_job_with_a_line_break_in_a_variable_is_refused(play: Play, client: Path) -> None:
    async def scenario(stage: Stage) -> None:
        why = await stage.refused("true", container="db", env={"A": "hidden\nLD_PRELOAD=x"})
        assert "env.A" in why
        assert "it has a line break" in why
        assert "hidden" not in why

    play(scenario)


def test_a_stopped_job_reports_that_its_command_may_still_be_running_in_the_container(
    play: Play, client: Path, tmp_path: Path
) -> None:
    client.write_text(f"echo $$ >{tmp_path}/pid; exec {SLEEP} 60")

    async def scenario(stage: Stage) -> None:
        stage.launch("true", container="db")
        [pid] = await written(stage, tmp_path / "pid")
        stage.processes.signal("a", force=False)
        ended = await stage.event(ProcessEnded)
        assert ended.unstopped.startswith("the command may still be running in the container db: the agent ")
        assert not alive(pid)

    play(scenario)


def test_a_container_job_whose_docker_client_died_stays_running_until_it_is_killed(
    play: Play, client: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`docker exec` is killed, but the command and its background process keep running in the container. Killing the
    job ends both, and spares a newer process with the same arguments."""
    monkeypatch.setattr(processes, "CLIENT_SECONDS", 0.05)
    client.write_text(f"echo $$ >{tmp_path}/client; exec {SLEEP} 60")
    script = f"trap '' TERM; ({SLEEP} 60 & echo $! >>{tmp_path}/orphans); exec {SLEEP} 60"

    async def scenario(stage: Stage) -> None:
        started = await stage.started("true", container="db")
        await written(stage, tmp_path / "client")
        commands = [subprocess.Popen(["/bin/sh", "-c", script], start_new_session=True) for _ in range(2)]  # noqa: ASYNC220
        try:
            orphans = await written(stage, tmp_path / "orphans", 2)
            job, other = ([one.pid, *(pid for pid in orphans if os.getsid(pid) == one.pid)] for one in commands)
            Inside("a", command=process_stat(job[0]), namespace=namespace_of(job[0])).write(f"{stage.directory}/open/a")
            os.killpg(started.pid, signal.SIGKILL)
            await stage.until(lambda: not alive(started.pid))
            await asyncio.sleep(2 * processes.WATCH_SECONDS)
            assert stage.still_open() == {"a"}

            stage.processes.signal("a", force=True)
            await stage.ended()
            assert [alive(pid) for pid in job + other] == [False, False, True, True]
        finally:
            for command in commands:
                subprocess.run(["/bin/sh", "-c", f"kill -9 -{command.pid}"], check=False, capture_output=True)  # noqa: ASYNC221
                command.wait()

    play(scenario)


# pipe_to

KEEP = "cat >{0}/new && mv {0}/new {0}/kept"


def test_the_pipe_to_command_gets_the_output_of_the_job_but_not_its_variables(
    play: Play, client: Path, tmp_path: Path
) -> None:
    client.write_text("echo dump; echo notice >&2; exit 3")
    pipe_to = KEEP.format(tmp_path) + '; echo "$MESHCRON_JOB,$TOKEN,$(umask)"; [ ! -e /proc/self/fd/3 ]'
    fields = {"env": {"TOKEN": "secret", "MESHCRON_JOB": "dump"}, "success_exit_codes": (3,), "pipe_to": pipe_to}

    async def scenario(stage: Stage) -> None:
        ending = await stage.run("true", container="db", **fields)
        assert (ending.exit_code, ending.output_tail) == (3, "notice\ndump,,0077\n")
        assert (tmp_path / "kept").read_text() == "dump\n"

    play(scenario)


@pytest.mark.parametrize(
    ("exec_", "pipe_to", "codes", "code", "why"),
    [
        ("echo half; exit 2", KEEP, (0,), 2, "exit code 2 in container db; pipe_to was killed"),
        ("echo half", KEEP, (3,), 0, "exit code 0 in container db; pipe_to was killed"),
        ("echo half; exit 2", f"cat | ({KEEP})", (0,), 2, "exit code 2 in container db; pipe_to was killed"),
        ("echo half; kill -HUP $$", KEEP, (0, 129), 1, "exit code 129 in container db; pipe_to was killed"),
        ("echo all", "cat; exit 4", (0,), 4, "pipe_to failed on the host with exit code 4"),
        ("echo all", "cat; exit 4", (0, 1, 4), 2, "pipe_to failed on the host with exit code 4"),
        ("echo all", "true", (0,), 1, "pipe_to exited on the host before the end of its input"),
        ("while :; do echo more; done", "head -1", (0,), 1, "pipe_to exited on the host before the end of its input"),
        (f"exec {SLEEP} 600", "no-such-program", (0,), 127, "pipe_to failed on the host with exit code 127"),
    ],
)
def test_a_failed_job_with_pipe_to_names_the_command_that_failed_and_leaves_no_partial_file(
    play: Play, client: Path, tmp_path: Path, exec_: str, pipe_to: str, codes: tuple[int, ...], code: int, why: str
) -> None:
    client.write_text(exec_)

    async def scenario(stage: Stage) -> None:
        stage.launch("true", container="db", pipe_to=pipe_to.format(tmp_path), success_exit_codes=codes)
        ended = await stage.event(ProcessEnded)
        assert (ended.ending.exit_code, ended.why, (tmp_path / "kept").exists()) == (code, why, False)

    play(scenario)


def test_output_from_the_container_is_buffered_until_the_pipe_to_command_reads_it(
    play: Play, client: Path, tmp_path: Path
) -> None:
    """dockerd does not wait for a slow reader. Here the `pipe_to` command starts to read only after `docker exec` has
    written 3 MB, and gets all of it."""
    client.write_text(f"{HEAD} -c 3000000 /dev/zero; : >{tmp_path}/written")
    pipe_to = f"until [ -e {tmp_path}/written ]; do sleep 0.05; done; wc -c"

    async def scenario(stage: Stage) -> None:
        ending = await stage.run("true", container="db", pipe_to=pipe_to)
        assert (ending.exit_code, ending.output_tail) == (0, "3000000\n")

    play(scenario)


def test_a_job_succeeds_if_its_pipe_to_command_reads_all_output_and_exits_first(play: Play, client: Path) -> None:
    client.write_text(f"echo all; {SLEEP} 0.3")

    async def scenario(stage: Stage) -> None:
        ending = await stage.run("true", container="db", pipe_to="head -1")
        assert (ending.exit_code, ending.output_tail) == (0, "all\n")

    play(scenario)


@pytest.mark.parametrize("how", ["TERM", "KILL", "crash"])
def test_killing_a_run_does_not_let_its_pipe_to_command_finish_with_partial_output(
    play: Play, client: Path, tmp_path: Path, how: str
) -> None:
    """A job's `pipe_to` command reads the job's output, for example to store a backup. When the run is killed, that
    command must die before its input ends. Otherwise it would store a partial output as if it were complete."""
    client.write_text(f"echo half; echo $$ >{tmp_path}/client; exec {SLEEP} 600")
    pipe_to = f"trap '' TERM; read -r _; echo $$ >{tmp_path}/host; {KEEP.format(tmp_path)}"

    async def scenario(stage: Stage) -> None:
        started = await stage.started("true", container="db", pipe_to=pipe_to)
        [host], [engine] = await written(stage, tmp_path / "host"), await written(stage, tmp_path / "client")
        # In this case, meshcron's own wrapper program is killed first, and then `docker exec`.
        if how == "crash":
            os.killpg(started.pid, signal.SIGKILL)
            os.kill(engine, signal.SIGKILL)
        else:
            stage.processes.signal("a", force=how == "KILL")
        await stage.until(lambda: not (alive(host) or alive(engine) or (stage.still_open() and how == "TERM")))
        assert not (tmp_path / "kept").exists()

    play(scenario)


def pause_after_each_signal(monkeypatch, root):
    """Let the descendants of process `root` do all that they can between two signals, as on a busy machine."""
    family = Table.taken().with_descendants([process_stat(root)])

    def slowed(send):
        def send_and_pause(*arguments):
            send(*arguments)
            idle_checks = 0
            while idle_checks < 3:
                time.sleep(0.01)
                is_busy = any(one.state in "RD" for one in Table.taken().with_descendants(family))
                idle_checks = 0 if is_busy else idle_checks + 1

        return send_and_pause

    for module, name in ((syscalls, "pidfd_send_signal"), (os, "kill"), (os, "killpg")):
        monkeypatch.setattr(module, name, slowed(getattr(module, name)))
    return family


@pytest.mark.parametrize("form", ["{}", "trap '' HUP; {}", "cat | (trap '' HUP; {})"])
def test_pipe_to_does_not_see_the_end_of_its_input_in_the_worst_order_of_kills(
    play, client, tmp_path, monkeypatch, form
):
    """The guard of the command gets no processor time, and is found first. The command is found last. A stopped
    command that ignores HUP would continue if its parent were killed before it."""
    client.write_text(f"echo half; exec {SLEEP} 600")
    pipe_to = form.format(f"read -r _; echo $$ >{tmp_path}/host; {KEEP.format(tmp_path)}")

    async def scenario(stage):
        started = await stage.started("true", container="db", pipe_to=pipe_to)
        [host] = await written(stage, tmp_path / "host")
        family = pause_after_each_signal(monkeypatch, started.pid)
        [guard] = [one.pid for one in family if str(host).encode() in arguments_of(one.pid)]

        class GuardFirst(frozenset):
            def __iter__(self):
                return iter(sorted(super().__iter__(), key=lambda one: (one.pid != guard, one.start, one.pid)))

        find = Table.family
        monkeypatch.setattr(Table, "family", lambda *arguments: GuardFirst(find(*arguments)))
        with Path(f"/proc/{guard}/fd/0").open("wb"):  # noqa: ASYNC230 - the guard waits as long as this is open
            stage.processes.signal("a", force=True)
        await stage.until(lambda: not any(alive(one.pid) for one in family))
        assert not (tmp_path / "kept").exists()

    play(scenario)


def test_a_part_of_pipe_to_in_another_process_group_does_not_see_the_end_of_its_input(tmp_path, monkeypatch):
    """`timeout` moves its command to a new process group."""
    command = f"cat | timeout 600 sh -c 'touch ready; {KEEP.format(tmp_path)}'"
    host = HostSide(HostCommand(command, {"HOME": str(tmp_path), "PATH": os.defpath}, 0o077))
    try:
        wait_for((tmp_path / "ready").exists, "the command")
        family = pause_after_each_signal(monkeypatch, host._process.pid)
    finally:
        host.close()
    wait_for(lambda: not any(alive(one.pid) for one in family), "the end of the command")
    assert not (tmp_path / "kept").exists()


def test_a_run_fails_if_another_program_terminates_its_pipe_to_command(
    play: Play, client: Path, tmp_path: Path
) -> None:
    """The command in the container has already succeeded, and the agent has sent no signal. Only the exit code shows
    that the `pipe_to` command was killed."""
    client.write_text("echo all")
    pipe_to = f"cat >/dev/null; echo $$ >{tmp_path}/host; exec sleep 600"

    async def scenario(stage: Stage) -> None:
        started = await stage.started("true", container="db", pipe_to=pipe_to)
        await written(stage, tmp_path / "host")
        os.killpg(started.pid, signal.SIGTERM)
        ended = await stage.event(ProcessEnded)
        assert (ended.ending.exit_code, ended.why) == (137, "pipe_to failed on the host with exit code 137")

    play(scenario)


# The client's own exit codes


@pytest.mark.parametrize(("code", "expected"), [(137, 137), (1, 126)])
def test_the_failure_reason_says_if_the_container_was_stopped_during_the_run(
    play: Play, client: Path, tmp_path: Path, code: int, expected: int
) -> None:
    client.write_text(f": >{tmp_path}/docker.ids; exit {code}")

    async def scenario(stage: Stage) -> None:
        ended = await stage.event(ProcessEnded, stage.launch("true", container="db"))
        assert (ended.ending.exit_code, ended.why) == (expected, "container db was stopped")

    play(scenario)


@pytest.mark.parametrize(("user", "code"), [("app", 1), ("nobody", 126)])
def test_an_unknown_container_user_is_not_mistaken_for_a_failure_of_the_command(
    play: Play, client: Path, user: str, code: int
) -> None:
    """If a job's user does not exist in the container, Docker 28.2 and later exit with 1, just as a failed command
    might. meshcron detects the missing user, and reports exit code 126 instead."""
    client.write_text('case "$*" in *--user=nobody*) exit 1;; */dev/null) exit 126;; *) exit 1;; esac')

    async def scenario(stage: Stage) -> None:
        assert (await stage.run("false", container="db", run_as_user=user)).exit_code == code

    play(scenario)


@pytest.mark.parametrize(
    ("exec_", "user", "code", "why"),
    [
        ('case "$*" in */dev/null) exit 126;; *) exit 1;; esac', "app", 1, ""),
        ("exit 1", "nobody", 126, "the engine cannot start a command in db as this user (see the output)"),
        ("exit 1", "", 126, "the engine cannot start a command in db (see the output)"),
        (': >"$0.ids"; exit 1', "", 126, "container db was stopped"),
        (': >"$0.ids"; exit 137', "", 2, "container db was stopped"),
    ],
)
def test_an_error_of_the_engine_fails_a_job_that_accepts_the_same_exit_code(
    play: Play, client: Path, exec_: str, user: str, code: int, why: str
) -> None:
    """The agent gets warning codes as success codes."""
    client.write_text(exec_)

    async def scenario(stage: Stage) -> None:
        stage.launch("true", container="db", run_as_user=user, success_exit_codes=(0, 1, 137))
        ended = await stage.event(ProcessEnded)
        assert (ended.ending.exit_code, ended.why) == (code, why)

    play(scenario)


def test_a_container_job_does_not_report_the_usage_of_the_client(play: Play, client: Path) -> None:
    client.write_text("exit 7")

    async def scenario(stage: Stage) -> None:
        ending = await stage.run("true", container="db")
        assert (ending.exit_code, ending.usage) == (7, UNSET)

    play(scenario)
