"""Jobs in containers, with a stand-in for the client. systemd/test_container_exec.py uses the real engines."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from meshcron.core.events import ProcessEnded
from meshcron.runtime.processes import processes
from meshcron.runtime.processes.container.inside import Inside, namespace_of
from meshcron.runtime.processes.host.table import process_stat
from tests.fake_engine import fake_engine
from tests.integration.runtime.job_processes import alive, barrier, written

Play = Callable[..., None]
Stage = Any

SERVICE = {"com.docker.compose.service": "web"}
CAT, SLEEP = shutil.which("cat"), shutil.which("sleep")


@pytest.fixture
def client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The file with what `docker exec` does. The processes of the stand-in's containers are never visible."""
    fake_engine(tmp_path / "docker", {"db": {}, "web-1": SERVICE, "web-2": SERVICE})
    monkeypatch.setenv("PATH", str(tmp_path))
    return tmp_path / "docker.exec"


@pytest.mark.parametrize("is_early", [False, True])
def test_what_the_client_gets(play: Play, client: Path, monkeypatch: pytest.MonkeyPatch, is_early: bool) -> None:
    """The job's variables are only in the env file, and the agent's own settings are nowhere."""
    monkeypatch.setenv("DOCKER_HOST", "agent")
    monkeypatch.setenv("MESHCRON_KEY", "secret")
    client.write_text(f'printf "%s\\n" "$@" "$DOCKER_HOST,$A,$MESHCRON_KEY"; {CAT} "${{2#*=}}" -; exit 7')
    fields = {"env": {"DOCKER_HOST": "job", "A": " '#b' "}, "run_as_user": "app", "cwd": "/in", "payload": "input"}

    async def story(stage: Stage) -> None:
        ending = await stage.run("a; b", container="db", barrier=barrier(0.2) if is_early else None, **fields)
        lines = [line for line in ending.output_tail.split("\n") if not line.startswith("--detach-keys=")]
        assert lines == [
            *("exec", "--env-file=/proc/self/fd/3", "--user=app", "--workdir=/in", "--interactive", b"db".hex()),
            *("/bin/sh", "-c", "a; b", "agent,,", "DOCKER_HOST=job", "A= '#b' ", "input"),
        ]
        assert ending.exit_code == 7

    play(story)


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"container": "cache"}, "no container 'cache' is running on this machine (start it, or correct the name)"),
        ({"container": "web"}, "several containers match 'web': web-1 (docker), web-2 (docker)"),
        ({"container": "db", "must_stop": True}, "need an agent that can stop processes in db, but the agent"),
    ],
)
def test_nothing_is_started(play: Play, client: Path, fields: dict[str, Any], why: str) -> None:
    client.write_text("echo started")

    async def story(stage: Stage) -> None:
        ended = await stage.event(ProcessEnded, stage.launch("true", **fields))
        assert why in ended.why
        assert (ended.ending.exit_code, ended.ending.output_tail) == (126, f"meshcron: {ended.why}\n")

    play(story)


def test_a_line_break_cannot_add_a_variable(play: Play, client: Path) -> None:
    async def story(stage: Stage) -> None:
        why = await stage.refused("true", container="db", env={"A": "hidden\nLD_PRELOAD=x"})
        assert "env.A" in why
        assert "it has a line break" in why
        assert "hidden" not in why

    play(story)


def test_a_stop_that_cannot_reach_the_command_says_so(play: Play, client: Path, tmp_path: Path) -> None:
    client.write_text(f"echo $$ >{tmp_path}/pid; exec {SLEEP} 60")

    async def story(stage: Stage) -> None:
        stage.launch("true", container="db")
        [pid] = await written(stage, tmp_path / "pid")
        stage.processes.signal("a", force=False)
        ended = await stage.event(ProcessEnded)
        assert ended.unstopped.startswith("the command may still be running in the container db: the agent ")
        assert not alive(pid)

    play(story)


def test_the_recorded_processes_outlive_the_client_until_kill(
    play: Play, client: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command and an orphan in its session ignore TERM. A younger process with the same arguments is spared."""
    monkeypatch.setattr(processes, "CLIENT_SECONDS", 0.05)
    client.write_text(f"echo $$ >{tmp_path}/client; exec {SLEEP} 60")
    script = f"trap '' TERM; ({SLEEP} 60 & echo $! >>{tmp_path}/orphans); exec {SLEEP} 60"

    async def story(stage: Stage) -> None:
        started = await stage.started("true", container="db")
        await written(stage, tmp_path / "client")
        commands = [subprocess.Popen(["/bin/sh", "-c", script], start_new_session=True) for _ in range(2)]  # noqa: ASYNC220
        try:
            orphans = await written(stage, tmp_path / "orphans", 2)
            job, other = ([one.pid, *(pid for pid in orphans if os.getsid(pid) == one.pid)] for one in commands)
            Inside("a", command=process_stat(job[0]), namespace=namespace_of(job[0])).write(f"{stage.folder}/open/a")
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

    play(story)
