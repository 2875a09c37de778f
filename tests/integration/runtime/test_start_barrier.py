"""Real processes that are spawned early and wait at a start barrier."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import time
from pathlib import Path
from typing import Any
from uuid import uuid4

import psutil
import pytest

from meshcron.core.events import ProcessCancelled, ProcessEnded, ProcessLost, ProcessStarted
from meshcron.domain.model import SealedSecret
from meshcron.domain.reasons import MACHINE_RESTARTED
from meshcron.runtime.processes.barrier import boot_us
from meshcron.runtime.processes.host.table import Table
from meshcron.runtime.processes.launch import RunAsPolicy
from meshcron.runtime.processes.secrets import directory_of, files_root
from meshcron.vault import Vault
from tests.integration.runtime.conftest import Play, Stage, wall_us
from tests.integration.runtime.http_paths import ENV, PATHS, path_of
from tests.integration.runtime.job_processes import barrier, open_the_barrier, timers

pytestmark = pytest.mark.slow


def status(stage: Stage, execution_id: str = "a") -> list[str]:
    return (stage.directory / "open" / execution_id / "status").read_text().splitlines()


async def spawned(stage: Stage, execution_id: str = "a") -> None:
    await stage.until(lambda: execution_id in stage.processes._running)


@pytest.fixture(autouse=True)
def no_timer_is_left():
    yield
    for pid in timers():
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def restarted(stage: Stage) -> Stage:
    successor = Stage(stage.directory, RunAsPolicy(), 1 << 20)
    successor.processes.start()
    return successor


@pytest.mark.parametrize(
    ("command", "fields"),
    [
        ("date +%s%6N; ls /proc/$$/fd; cat", {}),
        ("sh -c 'date +%s%6N; ls /proc/$$/fd; cat'", {"shell": False, "nice": 3}),
        ("date +%s%6N; ls /proc/$$/fd; cat", {"run_as_user": "nobody"}),
        ("#!/bin/sh\nexec sh -c 'date +%s%6N; ls /proc/$$/fd; cat'", {}),
    ],
    ids=["shell", "no shell", "another user", "script"],
)
def test_a_waiting_command_starts_when_the_start_barrier_opens(
    play: Play, command: str, fields: dict[str, Any]
) -> None:
    """The command starts no earlier than its due time, and can read the job's payload. It inherits only stdin, stdout
    and stderr."""

    async def scenario(stage: Stage) -> None:
        due_us, at = wall_us() + 300_000, barrier(0.3)
        output = await stage.output(command, uuid := uuid4().hex, barrier=at, payload="payload", **fields)
        began_us, *rest = output.split()
        started = await stage.event(ProcessStarted, uuid)
        assert due_us <= started.started_wall_us <= int(began_us)
        assert started.started_boot_us > at.opens_boot_us
        assert rest == ["0", "1", "2", "payload"]

    play(scenario, RunAsPolicy(("nobody",)))


def test_the_reported_start_time_is_when_the_barrier_really_opened(play: Play) -> None:
    """The barrier opens late, because its timer process is suspended."""

    async def scenario(stage: Stage) -> None:
        stage.launch("exit 143", barrier=(at := barrier(0.4)))
        await spawned(stage)
        [timer] = timers()
        os.kill(timer, signal.SIGSTOP)
        await stage.until(lambda: boot_us() > at.opens_boot_us + 100_000)
        resumed_us = boot_us()
        os.kill(timer, signal.SIGCONT)
        assert (await stage.event(ProcessStarted)).started_boot_us >= resumed_us
        assert (await stage.ended()).exit_code == 143, "the claims must not pass for a message about a signal"

    play(scenario)


def test_the_agent_closes_the_files_of_a_start_barrier_after_the_start(play: Play) -> None:
    def open_readings() -> int:
        with os.scandir("/proc/self/fd") as descriptors:
            return sum("memfd:barrier" in str(Path(one.path).readlink()) for one in descriptors)

    async def scenario(stage: Stage) -> None:
        before = open_readings()
        stage.launch("true", barrier=barrier(2))
        await stage.until(lambda: open_readings() > before)
        await stage.ended()
        await stage.until(lambda: open_readings() <= before)

    play(scenario)


def test_a_cancelled_command_never_runs_and_its_secrets_are_removed(play: Play, tmp_path: Path) -> None:
    vault = Vault(b"k" * 32)
    key = vault.new_data_key()
    secret = SealedSecret("TOKEN", "file", vault.seal("TOKEN", "value", *key), *key)

    async def scenario(stage: Stage) -> None:
        stage.processes._starts._planner._vault = vault
        name = stage.launch(f"touch {tmp_path}/ran", uuid4().hex, barrier=barrier(30), secrets=(secret,))
        await spawned(stage, name)
        token = Path(directory_of(files_root(), name), "TOKEN")
        await stage.until(token.exists)
        stage.processes.cancel(name)
        await stage.event(ProcessCancelled, name)
        assert stage.events == [ProcessCancelled(name)]
        assert "not_started" in status(stage, name)
        assert not token.parent.exists()
        assert not (tmp_path / "ran").exists()
        stage.processes.forget(name)
        assert not list((stage.directory / "open").iterdir())

    play(scenario)


def test_a_command_is_either_started_or_cancelled_but_never_both(play: Play, tmp_path: Path) -> None:
    """Twenty commands wait at the start barrier, and most are cancelled just as it opens. Each command either runs or
    is reported as cancelled."""

    async def scenario(stage: Stage) -> None:
        names: list[str] = []

        def is_over() -> bool:
            return sum(not isinstance(one, ProcessStarted) for one in stage.events) == len(names)

        # Later rounds reuse the execution directories of earlier rounds.
        for turn in range(3):
            at = barrier(0.4)
            batch = [stage.launch(f"echo {turn}-{n} >>{tmp_path}/ran", f"{turn}-{n}", barrier=at) for n in range(20)]
            names.extend(batch)
            await stage.until(lambda at=at: boot_us() > at.opens_boot_us - 10_000)
            for name in batch[:-1]:
                stage.processes.cancel(name)
                await asyncio.sleep(0.0005)
            await stage.until(is_over)
            for name in batch:
                stage.processes.forget(name)
        ended = [one.execution_id for one in stage.events if isinstance(one, ProcessEnded)]
        cancelled = [one.execution_id for one in stage.events if isinstance(one, ProcessCancelled)]
        assert sorted((tmp_path / "ran").read_text().split()) == sorted(ended)
        assert sorted(ended + cancelled) == sorted(names)

    play(scenario)


def test_a_process_cancelled_at_the_start_barrier_runs_nothing_even_if_it_is_not_killed(
    play: Play, tmp_path: Path
) -> None:
    async def scenario(stage: Stage) -> None:
        stage.launch(f"touch {tmp_path}/ran", barrier=barrier(0.5))
        await spawned(stage)
        stage.processes.close()
        with (stage.directory / "open/a/status").open("a") as file:
            file.write("not_started\n")
        await stage.until(lambda: status(stage)[-1].endswith(" a"))
        successor = restarted(stage)
        successor.processes.adopt("a", 0, 0)
        assert successor.events == [ProcessCancelled("a")]
        assert not (tmp_path / "ran").exists()
        successor.processes.close()

    play(scenario)


@pytest.mark.parametrize("fault", ["timer killed", "timer stuck", "deadline passed", "wrapper killed"])
def test_a_failure_of_the_start_barrier_cancels_the_command_so_that_it_can_be_started_again(
    play: Play, tmp_path: Path, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshcron.runtime.processes.waiting.STUCK_SECONDS", 0.1 if fault == "timer stuck" else 60)

    async def scenario(stage: Stage) -> None:
        command, at = f"echo once >>{tmp_path}/ran", barrier(0.4, 0.3 if fault == "deadline passed" else 60)
        if fault == "wrapper killed":
            monkeypatch.setattr("meshcron.runtime.processes.processes.COPIED_WITHIN_SECONDS", 3600.0)
            at = barrier(2)
        stage.launch(command, barrier=at)
        await spawned(stage)
        if fault.startswith("timer"):
            os.kill(timers()[0], signal.SIGKILL if fault == "timer killed" else signal.SIGSTOP)
        elif fault == "wrapper killed":
            wrapper = stage.processes._running["a"].pid
            await stage.until(lambda: Table.taken().job(wrapper))  # its child keeps waiting
            os.kill(wrapper, signal.SIGKILL)
        await stage.event(ProcessCancelled)
        assert stage.events == [ProcessCancelled("a")]
        await stage.until(lambda: boot_us() > at.opens_boot_us + 50_000)
        await stage.output(command)
        assert (tmp_path / "ran").read_text() == "once\n"

    play(scenario)


def test_no_process_is_spawned_after_the_start_deadline(play: Play, tmp_path: Path) -> None:
    """The machine may be suspended after the agent has decided to start a job, and before it spawns the process."""

    async def scenario(stage: Stage) -> None:
        command = f"echo once >>{tmp_path}/ran"
        await stage.event(ProcessCancelled, stage.launch(command, deadline_boot_us=boot_us()))
        await stage.output(command, deadline_boot_us=boot_us() + 600_000_000)
        assert (tmp_path / "ran").read_text() == "once\n"

    play(scenario)


@pytest.mark.parametrize(("command", "fields"), [("if then", {}), ("true", {"cwd": "/no/such/directory"})])
def test_a_failure_to_spawn_a_process_early_does_not_fail_its_execution(
    play: Play, command: str, fields: dict[str, Any]
) -> None:
    async def scenario(stage: Stage) -> None:
        await stage.event(ProcessCancelled, stage.launch(command, barrier=barrier(30), **fields))
        assert stage.events == [ProcessCancelled("a")]

    play(scenario)


@pytest.mark.parametrize("adopted", ["while it waits", "after it has ended"])
def test_a_waiting_command_starts_even_if_its_agent_has_exited(play: Play, adopted: str) -> None:
    async def scenario(stage: Stage) -> None:
        due_us, at = wall_us() + 400_000, barrier(0.4)
        stage.launch("date +%s%6N", barrier=at)
        await spawned(stage)
        stage.processes.close()
        if adopted == "after it has ended":
            await stage.until(lambda: status(stage)[-1] == "0 a")
        successor = restarted(stage)
        successor.processes.adopt("a", 0, 0)
        began_us = int((await successor.ended()).output_tail)
        started = await successor.event(ProcessStarted)
        assert due_us <= started.started_wall_us <= began_us
        assert started.started_boot_us > at.opens_boot_us
        successor.processes.close()

    play(scenario)


def test_the_recorded_opening_is_not_before_the_due_time_if_the_agent_is_preempted(
    play: Play, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The agent reads two clocks to convert the time. After a restart, the result is the execution's start time."""

    def delayed_boot_us() -> int:
        time.sleep(0.02)
        return boot_us()

    async def scenario(stage: Stage) -> None:
        due_us, at = wall_us() + 300_000, barrier(0.3)
        await stage.output("true", "a", barrier=at)
        _, _, _, opens_wall_us = status(stage)[0].split()
        assert int(opens_wall_us) >= due_us

    monkeypatch.setattr("meshcron.runtime.processes.barrier.boot_us", delayed_boot_us)
    play(scenario)


def test_an_execution_that_was_at_the_start_barrier_during_a_reboot_is_lost(play: Play) -> None:
    async def scenario(stage: Stage) -> None:
        (stage.directory / "open/a").mkdir()
        (stage.directory / "open/a/status").write_text("waiting a 1 1\n")
        stage.processes.adopt("a", 0, 0, rebooted=True)
        assert stage.events == [ProcessLost("a", MACHINE_RESTARTED)]

    play(scenario)


@pytest.mark.parametrize("path", PATHS)
def test_an_http_job_sends_its_request_when_the_barrier_opens(play: Play, path: str) -> None:
    async def scenario(stage: Stage) -> None:
        requests_us: list[int] = []
        paths: list[str] = []

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            requests_us.append(boot_us())
            paths.append(path_of(writer.get_extra_info("peername")[1]))
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.0 200 OK\r\n\r\n")
            writer.close()

        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            config = json.dumps({"url": f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/", "method": "GET"})
            stage.launch("", "late", executor="http", payload=config, env=ENV[path], barrier=barrier(0.1, 0.05))
            await stage.event(ProcessCancelled, "late")
            await stage.output("", executor="http", payload=config, env=ENV[path], barrier=(at := barrier(0.8)))
        assert paths == [path]
        assert requests_us[0] >= at.opens_boot_us

    play(scenario)


@pytest.mark.parametrize("fields", [{}, {"shell": False}], ids=["shell", "no shell"])
def test_a_command_starts_in_a_directory_that_was_replaced_during_the_wait(play: Play, tmp_path: Path, fields) -> None:
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "release").write_text(name)
    (current := tmp_path / "current").symlink_to("old")

    async def scenario(stage: Stage) -> None:
        stage.launch("cat release", barrier=barrier(30), cwd=str(current), **fields)
        await spawned(stage)
        await stage.until(lambda: len(psutil.Process(stage.processes._running["a"].pid).children()) == 1)
        [shell] = psutil.Process(stage.processes._running["a"].pid).children()
        await stage.until(lambda: shell.cmdline()[2].startswith("eval") and shell.status() == psutil.STATUS_SLEEPING)
        current.unlink()
        current.symlink_to("new")
        open_the_barrier()
        assert (await stage.ended()).output_tail == "new"

    play(scenario)


def test_waiting_at_the_barrier_leaves_no_variable_in_the_environment(play: Play) -> None:
    async def scenario(stage: Stage) -> None:
        command = 'echo "$? $# $0"; env | cut -d= -f1 | sort'
        assert await stage.output(command, "a", barrier=barrier(0.2)) == await stage.output(command, "b")

    play(scenario)
