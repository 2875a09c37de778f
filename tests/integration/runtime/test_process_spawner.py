"""The spawner, which starts real trampolines in threads outside the event loop."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections import Counter
from pathlib import Path

import pytest

from meshcron.domain.model import Launch, Limits
from meshcron.runtime.processes import spawner as process_spawner
from meshcron.runtime.processes.host import syscalls
from meshcron.runtime.processes.host.table import process_stat
from meshcron.runtime.processes.launch import Plan, Planner, RunAsPolicy, Tools, User
from meshcron.runtime.processes.output import OutputFile
from meshcron.runtime.processes.spawner import Outcome, Spawned, Spawner

STARTS = 60

LIBC_SIGNALS = 0b11 << 31
"""The mask of signals 32 and 33, which glibc reserves (signal(7)) and leaves ignored in a child."""


def plan(directory: Path, command: str) -> Plan:
    launch = Launch(
        execution_id=directory.name,
        command=command,
        shell=True,
        env={"WORD": "grün"},
        cwd="/",
        run_as_user="",
        payload="",
        nice=0,
        limits=Limits(),
    )
    directory.mkdir()
    OutputFile.open(f"{directory}/output", 65536).close()
    return Planner(RunAsPolicy(), User.own(), Tools.found()).plan(launch, str(directory))


async def outcomes(directory: Path, command: str, names: list[str]) -> dict[str, Outcome]:
    """Spawn a process for each name, and return the outcomes.
    Each must be reported once, in the event loop's thread."""
    reported: Counter[str] = Counter()
    found: dict[str, Outcome] = {}
    everything = asyncio.Event()
    loop = asyncio.get_running_loop()

    def done(execution_id: str, outcome: Outcome) -> None:
        assert asyncio.get_running_loop() is loop
        reported[execution_id] += 1
        found[execution_id] = outcome
        if len(found) == len(names):
            everything.set()

    spawner = Spawner(done, lambda: 42)
    spawner.start(asyncio.get_running_loop())
    for name in names:
        spawner.spawn(name, plan(directory / name, command), str(directory / name))
    async with asyncio.timeout(20):
        await everything.wait()
    spawner.close()
    assert reported == Counter(names)
    return found


def test_the_spawner_reports_the_correct_pid_and_start_time_of_each_process(tmp_path: Path) -> None:
    """The reported values match those in `/proc`."""
    # Each process must also have its own session.
    names = [f"{number}" for number in range(STARTS)]
    found = asyncio.run(outcomes(tmp_path, "exec sleep 60", names))
    for outcome in found.values():
        assert isinstance(outcome, Spawned)
        stat = process_stat(outcome.pid)
        assert stat is not None
        assert (stat.start, stat.session, outcome.wall_us) == (outcome.start, outcome.pid, 42)
        syscalls.pidfd_send_signal(outcome.pidfd, signal.SIGKILL)
        os.killpg(outcome.pid, signal.SIGKILL)
        os.waitpid(outcome.pid, 0)
        os.close(outcome.pidfd)


def test_the_start_time_is_taken_from_the_clock_if_proc_is_unreadable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the agent cannot read the start time of a process from `/proc`, it uses the time just before the fork. A start
    time of 0 would make every timeout expire at once."""
    monkeypatch.setattr(process_spawner, "TICK_NS", 1)
    monkeypatch.setattr(process_spawner, "process_stat", lambda _pid: None)
    before = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
    (outcome,) = asyncio.run(outcomes(tmp_path, "true", ["a"])).values()
    assert isinstance(outcome, Spawned)
    os.waitpid(outcome.pid, 0)
    os.close(outcome.pidfd)
    assert before <= outcome.start <= time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def test_a_trampoline_gets_its_arguments_environment_and_default_signals(tmp_path: Path) -> None:
    """Non-ASCII values arrive unchanged, and the signals that Python ignores are neither ignored nor blocked."""
    command = 'echo "$WORD"; grep -E "^Sig(Blk|Ign)" /proc/self/status'
    (outcome,) = asyncio.run(outcomes(tmp_path, command, ["a"])).values()
    assert isinstance(outcome, Spawned)
    assert os.waitpid(outcome.pid, 0)[1] == 0
    os.close(outcome.pidfd)
    os.waitpid(outcome.copier.pid, 0)
    word, _, blocked, _, ignored = (tmp_path / "a" / "output").read_text().split()
    assert (word, int(blocked, 16), int(ignored, 16) & ~LIBC_SIGNALS) == ("grün", 0, 0)


@pytest.mark.parametrize("program", ["/nowhere/sh", "/proc/self/status"])
def test_a_program_that_cannot_be_executed_reports_the_os_error(tmp_path: Path, program: str) -> None:

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        reported: asyncio.Future[Outcome] = loop.create_future()
        spawner = Spawner(lambda _, outcome: reported.set_result(outcome), lambda: 0)
        spawner.start(loop)
        good = plan(tmp_path / "a", "true")
        bad = Plan([program], good.env, b"", b"", good.uid, None, b"")
        spawner.spawn("a", bad, str(tmp_path / "a"))
        outcome = await asyncio.wait_for(reported, 20)
        assert isinstance(outcome, OSError)
        assert outcome.errno
        assert outcome.strerror == os.strerror(outcome.errno)
        spawner.close()

    asyncio.run(scenario())


def test_closing_the_process_spawner_waits_until_all_requested_processes_have_started(tmp_path: Path) -> None:
    """Ten processes are requested, and the spawner is closed at once. The caller still gets each process's file
    descriptor, so none leaks."""

    async def scenario() -> list[Outcome]:
        found: list[Outcome] = []
        spawner = Spawner(lambda _, outcome: found.append(outcome), lambda: 0)
        spawner.start(asyncio.get_running_loop())
        for number in range(10):
            directory = tmp_path / f"{number}"
            spawner.spawn(directory.name, plan(directory, "true"), str(directory))
        spawner.close()
        return found

    found = asyncio.run(scenario())
    assert len(found) == 10
    for outcome in found:
        assert isinstance(outcome, Spawned)
        os.waitpid(outcome.pid, 0)
        os.close(outcome.pidfd)
