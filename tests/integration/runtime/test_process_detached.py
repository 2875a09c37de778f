"""Stopping a job whose command has descendants in another process group or session."""

from __future__ import annotations

import asyncio
import os
import shlex
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from meshcron.core.events import ProcessEnded
from meshcron.domain.constants import HOUR_US
from meshcron.runtime.processes import detached, processes
from meshcron.runtime.processes.host.table import arguments_of, process_stat
from meshcron.runtime.processes.record import KILL_AGAIN_SECONDS
from tests.integration.runtime.job_processes import Stage, alive, written

Play = Callable[..., None]

CHECKS_SECONDS = 3 * processes.WATCH_SECONDS
"""A wait in which the agent would repeat a signal, or end an execution too early."""

WORKER = """
import os, signal, sys, time
from pathlib import Path

directory = Path(sys.argv[1])

def note_term(*_):
    with (directory / "terms").open("a") as file:
        file.write("1\\n")

signal.signal(signal.SIGTERM, note_term)
(directory / "pid").write_text(f"{os.getpid()}\\n")
deadline = time.monotonic() + 60
while not (directory / "exit").exists() and time.monotonic() < deadline:
    time.sleep(0.02)
"""

PARENT = """
import signal, subprocess, sys

reaction, *command = sys.argv[1:]
children = []
if reaction == "forward":
    signal.signal(signal.SIGTERM, lambda *_: children[0].terminate())
if reaction == "ignore":
    signal.signal(signal.SIGTERM, lambda *_: None)
children.append(subprocess.Popen(command, start_new_session=True))
children[0].wait()
"""


class Worker:
    """A program that counts its SIGTERMs, and exits only when the test allows it."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.command = shlex.join([sys.executable, "-I", "-S", "-c", WORKER, str(directory)])

    def below_parent(self, reaction: str) -> str:
        """A command that waits for the worker in a new session. At SIGTERM it does `exit`, `forward` or `ignore`."""
        return f"{shlex.join([sys.executable, '-I', '-S', '-c', PARENT, reaction])} {self.command}"

    async def started(self, stage: Stage) -> int:
        (pid,) = await written(stage, self._directory / "pid")
        return pid

    def terms(self) -> int:
        path = self._directory / "terms"
        return len(path.read_text().split()) if path.exists() else 0

    def allow_exit(self) -> None:
        (self._directory / "exit").touch()

    def kill(self) -> None:
        with suppress(OSError, ValueError):
            pid = int((self._directory / "pid").read_text())
            if os.fsencode(self._directory) in arguments_of(pid):
                os.kill(pid, signal.SIGKILL)


@pytest.fixture
def worker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Worker]:
    """No timer sends a signal, unless the test sets it."""
    monkeypatch.setattr(detached, "FORWARD_US", HOUR_US)
    monkeypatch.setattr(processes, "STOP_GRACE_SECONDS", 3600)
    program = Worker(tmp_path)
    yield program
    program.kill()


def has_ended(stage: Stage) -> bool:
    return any(isinstance(event, ProcessEnded) for event in stage.events)


async def assert_awaited_after_one_term(stage: Stage, worker: Worker) -> None:
    pid = await worker.started(stage)
    await stage.until(worker.terms)
    await asyncio.sleep(CHECKS_SECONDS)
    assert (worker.terms(), alive(pid), has_ended(stage)) == (1, True, False)


@pytest.mark.parametrize(
    "command_of",
    [
        pytest.param(lambda worker: worker.below_parent("exit"), id="new session"),
        pytest.param(lambda worker: f"env -i setsid {worker.command} >/dev/null 2>&1 & wait", id="no other trace"),
        pytest.param(lambda worker: f"setsid sh -c {shlex.quote(worker.command + '; :')} & wait", id="grandchild"),
        pytest.param(lambda worker: f"bash -c {shlex.quote(f'set -m; {worker.command} & wait')}", id="new group"),
        pytest.param(lambda worker: f"exec setsid {worker.command}", id="the command itself"),
        pytest.param(lambda worker: worker.below_parent("forward") + "; :", id="its parent forwards the signal"),
    ],
)
def test_a_descendant_outside_the_group_gets_one_sigterm_and_the_execution_waits_for_it(
    play: Play, worker: Worker, command_of: Callable[[Worker], str]
) -> None:
    async def scenario(stage: Stage) -> None:
        await stage.started(command_of(worker))
        pid = await worker.started(stage)
        stage.processes.signal("a", force=False)
        await assert_awaited_after_one_term(stage, worker)
        worker.allow_exit()
        await stage.ended()
        assert (worker.terms(), alive(pid)) == (1, False)

    play(scenario)


def test_a_descendant_whose_parent_ignores_sigterm_gets_its_own_after_a_delay(
    play: Play, worker: Worker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(detached, "FORWARD_US", 200_000)

    async def scenario(stage: Stage) -> None:
        await stage.started(worker.below_parent("ignore"))
        await worker.started(stage)
        stage.processes.signal("a", force=False)
        await assert_awaited_after_one_term(stage, worker)
        worker.allow_exit()
        await stage.ended()

    play(scenario)


def test_a_suspended_descendant_can_handle_its_sigterm(play: Play, worker: Worker) -> None:
    async def scenario(stage: Stage) -> None:
        await stage.started(worker.below_parent("exit"))
        pid = await worker.started(stage)
        os.kill(pid, signal.SIGSTOP)
        await stage.until(lambda: (process_stat(pid) or pytest.fail("it ended")).state == "T")
        worker.allow_exit()
        stage.processes.signal("a", force=False)
        await stage.ended()
        assert (worker.terms(), alive(pid)) == (1, False)

    play(scenario)


def test_sigkill_ends_a_descendant_that_outlives_its_sigterm(play: Play, worker: Worker) -> None:
    async def scenario(stage: Stage) -> None:
        await stage.started(f"env -i setsid {worker.command} >/dev/null 2>&1 & wait")
        pid = await worker.started(stage)
        stage.processes.signal("a", force=False)
        await assert_awaited_after_one_term(stage, worker)
        stage.processes.signal("a", force=True)
        assert ((await stage.ended()).signal, alive(pid)) == (signal.SIGTERM, False)

    play(scenario)


@pytest.mark.parametrize("has_got_term", [False, True])
def test_an_agent_that_restarts_during_a_stop_still_ends_the_descendant(
    play: Play, worker: Worker, has_got_term: bool
) -> None:
    """The command has exited by then, so the process table no longer links the descendant to the execution."""

    async def scenario(stage: Stage) -> None:
        started = await stage.started(f"env -i setsid {worker.command} >/dev/null 2>&1 & wait")
        pid = await worker.started(stage)
        stage.processes.signal("a", force=False)
        if has_got_term:
            await stage.until(worker.terms)
        stage.processes.close()
        await stage.until(lambda: not alive(started.pid))
        stage.restart(started)
        stage.processes.signal("a", force=False)  # the runner repeats its order after a restart
        await assert_awaited_after_one_term(stage, worker)
        stage.processes.signal("a", force=True)
        await stage.ended()
        assert not alive(pid)

    play(scenario)


def test_a_daemon_that_had_lost_its_parent_survives_sigterm(play: Play, worker: Worker, tmp_path: Path) -> None:
    async def scenario(stage: Stage) -> None:
        await stage.started(f"setsid -f {worker.command} >/dev/null 2>&1; echo $$ > {tmp_path}/shell; sleep 60")
        await written(stage, tmp_path / "shell")
        pid = await worker.started(stage)
        stage.processes.signal("a", force=False)
        await stage.ended()
        await asyncio.sleep(CHECKS_SECONDS)
        assert (worker.terms(), alive(pid)) == (0, True)

    play(scenario)


def test_a_service_that_a_trap_starts_during_the_stop_survives(play: Play, worker: Worker, tmp_path: Path) -> None:
    """The job also has a descendant in another session from before the stop, which does not survive."""
    restart = f"setsid {worker.command} >/dev/null 2>&1 & until [ -s {tmp_path}/pid ]; do sleep 0.02; done; sleep 0.3"
    earlier = f"setsid sh -c 'echo $$ > {tmp_path}/earlier; exec sleep 60'"

    async def scenario(stage: Stage) -> None:
        await stage.started(f"trap {shlex.quote(restart + '; exit 1')} TERM; {earlier} & wait")
        (earlier_pid,) = await written(stage, tmp_path / "earlier")
        stage.processes.signal("a", force=False)
        await stage.ended()
        await asyncio.sleep(CHECKS_SECONDS)
        assert (alive(earlier_pid), worker.terms(), alive(await worker.started(stage))) == (False, 0, True)

    play(scenario)


DEAF = "sh -c 'trap \"\" TERM; echo $$ > {file}; while :; do sleep 0.1; done'"
"""A program that outlives SIGTERM."""


@pytest.mark.parametrize("restarts", [False, True], ids=["one agent", "a restart during the stop"])
@pytest.mark.parametrize("redirection", ["", ">/dev/null 2>&1"])
@pytest.mark.parametrize("deaf", [f"setsid {DEAF} & wait", f"{DEAF} & wait", f"({DEAF} &); sleep 60", f"exec {DEAF}"])
def test_the_sigkill_for_another_process_spares_a_daemon(
    play: Play, worker: Worker, tmp_path: Path, deaf: str, redirection: str, restarts: bool
) -> None:
    async def scenario(stage: Stage) -> None:
        command = f"setsid -f {worker.command} {redirection}; {deaf.format(file=tmp_path / 'deaf')}"
        started = await stage.started(command)
        (deaf_pid,) = await written(stage, tmp_path / "deaf")
        pid = await worker.started(stage)
        stage.processes.signal("a", force=False)
        if restarts:
            stage.restart(started)
        stage.processes.signal("a", force=True)
        await stage.ended()
        await asyncio.sleep(3 * KILL_AGAIN_SECONDS)
        assert (alive(deaf_pid), worker.terms(), alive(pid)) == (False, 0, True)

    play(scenario)


WITHOUT_MAIN_THREAD = """
import ctypes, os, signal, sys, threading, time

signal.signal(signal.SIGTERM, signal.SIG_IGN)
threading.Thread(target=lambda: (time.sleep(60), os._exit(0))).start()
with open(sys.argv[1], "w") as file:
    print(os.getpid(), file=file)
ctypes.CDLL(None).pthread_exit(None)
"""


def thread_count(pid: int) -> int:
    return len(list(Path(f"/proc/{pid}/task").glob("*")))


@pytest.mark.parametrize("prefix", ["", "setsid"])
def test_a_descendant_whose_main_thread_has_exited_is_awaited_and_killed(
    play: Play, worker: Worker, tmp_path: Path, prefix: str
) -> None:
    """The kernel shows it as a zombie, although its other thread runs."""
    program = shlex.join([sys.executable, "-I", "-S", "-c", WITHOUT_MAIN_THREAD, str(tmp_path / "threads")])

    async def scenario(stage: Stage) -> None:
        await stage.started(f"{prefix} {program} & wait")
        (pid,) = await written(stage, tmp_path / "threads")
        await stage.until(lambda: ") Z " in Path(f"/proc/{pid}/stat").read_text())
        stage.processes.signal("a", force=False)
        await asyncio.sleep(CHECKS_SECONDS)
        assert (thread_count(pid), has_ended(stage)) == (2, False)
        stage.processes.signal("a", force=True)
        await stage.ended()
        assert thread_count(pid) < 2

    play(scenario)
