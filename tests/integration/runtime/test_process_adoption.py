"""Jobs outlive their agent. A first agent, in its own process, is killed with SIGKILL, and a second one adopts its
jobs."""

from __future__ import annotations

import asyncio
import errno
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from meshcron.core.events import ProcessEnded, ProcessLost, ProcessStarted
from meshcron.runtime.processes import processes
from meshcron.runtime.processes.adoption import START_LATE_TICKS
from meshcron.runtime.processes.host.table import process_stat
from meshcron.runtime.processes.launch import RunAsPolicy
from meshcron.runtime.processes.output import OutputFile
from tests.integration.runtime.job_processes import alive, written

Play = Callable[..., None]
Stage = Any

DEADLINE_SECONDS = 20.0

FIRST_SESSION = """
import asyncio, json, sys, time
from pathlib import Path
from meshcron.core.events import ProcessStarted
from meshcron.domain.model import Launch, Limits
from meshcron.runtime.processes.launch import RunAsPolicy
from meshcron.runtime.processes.processes import Processes

def emit(event):
    if isinstance(event, ProcessStarted):
        print(event.pid, event.process_start, flush=True)

async def main(folder, command, user):
    processes = Processes(Path(folder), emit, policy=RunAsPolicy((user,)), wall_clock_us=lambda: time.time_ns() // 1000)
    processes.start()
    launch = Launch(execution_id="a", command=command, shell=True, env={"MESHCRON_EXECUTION": "a"}, cwd="/",
                    run_as_user=user, payload="", nice=0, limits=Limits())
    processes.launch(launch)
    await asyncio.sleep(60)

asyncio.run(main(*sys.argv[1:]))
"""


def open_descriptors() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))


class FirstSession:
    """An agent that starts one job, and is then killed with SIGKILL."""

    def __init__(self, directory: Path, command: str, user: str = "") -> None:
        (marker := directory.with_name("before")).touch()
        self.before_wall_us = marker.stat().st_ctime_ns // 1000  # file times come from a coarse clock
        self.agent = subprocess.Popen(
            [sys.executable, "-c", FIRST_SESSION, str(directory), command, user],
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self.agent.stdout
        self.pid, self.start = (int(word) for word in self.agent.stdout.readline().split())
        self.reported_wall_us = time.time_ns() // 1000

    def wait(self) -> None:
        """Wait until the job has ended. Its new parent may leave it a zombie."""
        deadline = time.monotonic() + DEADLINE_SECONDS
        while (stat := process_stat(self.pid)) and stat.start == self.start and stat.state != "Z":
            assert time.monotonic() < deadline, "its job goes on"
            time.sleep(0.01)

    def die(self) -> None:
        assert self.agent.stdout
        self.agent.kill()
        self.agent.wait()
        self.agent.stdout.close()


@pytest.fixture
def first(tmp_path: Path) -> Iterator[Callable[..., FirstSession]]:
    """Start a job in a first agent, and kill that agent. The job is killed after the test."""
    sessions: list[FirstSession] = []

    def perform(command: str, user: str = "") -> FirstSession:
        session = FirstSession(tmp_path / "executions", command, user)
        sessions.append(session)
        session.die()
        return session

    yield perform
    for session in sessions:
        stat = process_stat(session.pid)
        if stat and stat.start == session.start:
            os.killpg(session.pid, signal.SIGKILL)


def test_a_running_job_is_adopted(play: Play, first: Callable[..., FirstSession], tmp_path: Path) -> None:
    """The job survives the death of its agent. The next agent reports its exit code and its whole output."""
    go = tmp_path / "go"
    session = first(f"echo one; while [ ! -e {go} ]; do sleep 0.02; done; echo two; exit 3")

    async def scenario(stage: Stage) -> None:
        stage.processes.adopt("a", session.pid, session.start)
        started = await stage.event(ProcessStarted)
        assert (started.pid, started.process_start) == (session.pid, session.start)
        assert session.before_wall_us <= started.started_wall_us <= session.reported_wall_us
        go.touch()
        before = go.stat().st_mtime_ns // 1000  # the coarse clock that also stamps the end
        ending = await stage.ended()
        assert (ending.exit_code, ending.signal, ending.output_tail) == (3, None, "one\ntwo\n")
        assert before <= ending.finished_wall_us <= time.time_ns() // 1000
        assert len(stage.events) == 2

    play(scenario)


def test_an_agent_that_adopts_a_job_gets_its_output_and_can_kill_its_daemon(
    play: Play, first: Callable[..., FirstSession], tmp_path: Path
) -> None:
    """While no agent runs, a job writes a megabyte of output and starts a daemon. The next agent gets all the output.
    Killing the job also kills the daemon."""
    # A megabyte is more than a pipe holds. The daemon is recognized by the standard output that it shares with the job.
    pids = tmp_path / "pids"
    orphan = f"(env -i setsid sh -c 'echo $$ >>{pids}; exec sleep 60' &)"
    wait = f"until [ -e {tmp_path}/go ]; do sleep 0.02; done"
    session = first(f"{wait}; head -c 1000000 /dev/zero; {orphan}; sleep 60")
    assert Path(f"/proc/{session.pid}/fd/1").is_fifo()

    async def scenario(stage: Stage) -> None:
        (tmp_path / "go").touch()
        (pid,) = await written(stage, pids)
        stage.processes.adopt("a", session.pid, session.start)
        await stage.event(ProcessStarted)
        stage.processes.signal("a", force=True)
        ending = await stage.ended()
        assert (ending.signal, ending.output_bytes) == (9, 1_000_000)
        await stage.until(lambda: not alive(pid))

    play(scenario)


def test_a_job_that_ignores_term_is_still_killed_after_an_agent_restart(
    play: Play, first: Callable[..., FirstSession], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An agent sends TERM to a job, and restarts before it can send KILL. One of the job's processes ignores TERM. The
    restarted agent kills that process."""
    monkeypatch.setattr(processes, "STOP_GRACE_SECONDS", 3600)  # the first agent does not live to send it
    pids = tmp_path / "pids"
    session = first(f"sh -c 'trap \"\" TERM; echo $$ >> {pids}; while :; do sleep 0.1; done'; true")

    async def scenario(stage: Stage) -> None:
        await stage.until(lambda: pids.exists() and pids.read_text().endswith("\n"))
        survivor = int(pids.read_text())
        stage.processes.adopt("a", session.pid, session.start)
        stage.processes.signal("a", force=False)
        await asyncio.to_thread(session.wait)
        again = type(stage)(stage.directory, RunAsPolicy(), 10**6)  # the agent restarts
        stage.processes.close()
        stage.processes = again.processes
        again.processes.start()
        assert process_stat(survivor)
        monkeypatch.setattr(processes, "STOP_GRACE_SECONDS", 0.2)
        again.processes.adopt("a", session.pid, session.start)
        assert (await again.event(ProcessStarted)).pid == session.pid
        await again.ended()
        left = process_stat(survivor)
        assert left is None or left.state == "Z"  # whoever inherited it may reap it late
        assert not list(stage.directory.glob("open/*/stopped"))
        stage.events.extend(again.events)

    play(scenario)


def test_a_job_without_a_stored_pid_is_found_by_its_directory(
    play: Play, first: Callable[..., FirstSession], tmp_path: Path
) -> None:
    """An agent spawned a job, and died before it stored the pid. The next agent finds the process that uses the
    execution's directory."""
    session = first("sleep 60")

    async def scenario(stage: Stage) -> None:
        stage.processes.adopt("a", 0, 0)
        started = await stage.event(ProcessStarted)
        assert (started.pid, started.process_start) == (session.pid, session.start)
        stage.processes.signal("a", force=False)
        ending = await stage.ended()
        assert (ending.exit_code, ending.signal) == (None, 15)

    play(scenario)


@pytest.mark.parametrize(("late", "found"), [(-1, False), (3, True), (START_LATE_TICKS + 1, False)])
def test_a_process_is_adopted_if_its_stored_start_time_is_slightly_too_early(
    play: Play, first: Callable[..., FirstSession], late: int, found: bool
) -> None:
    """An agent recognizes a job's process by its pid and start time. The stored start time may be an estimate from just
    before the fork. So a process that started shortly after that time is adopted, but not one that started much later.
    """
    session = first("sleep 60")

    async def scenario(stage: Stage) -> None:
        stage.processes.adopt("a", session.pid, session.start - late)
        if not found:
            await stage.event(ProcessLost)
            return
        started = await stage.event(ProcessStarted)
        assert (started.pid, started.process_start) == (session.pid, session.start)

    play(scenario)


def test_adoption_is_retried_after_running_out_of_descriptors(
    play: Play, first: Callable[..., FirstSession], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first attempt to adopt a job fails with EMFILE, and leaks no descriptor. The runtime must retry by itself,
    because the core asks only once."""
    session = first("sleep 60")

    async def scenario(stage: Stage) -> None:
        await asyncio.sleep(0)
        before = open_descriptors()
        opened = OutputFile.open

        def refused(*_: object) -> OutputFile:
            monkeypatch.setattr(OutputFile, "open", opened)
            raise OSError(errno.EMFILE, "Too many open files")

        monkeypatch.setattr(OutputFile, "open", refused)
        stage.processes.adopt("a", session.pid, session.start)
        assert (stage.events, open_descriptors()) == ([], before)
        started = await stage.event(ProcessStarted)
        assert (started.pid, started.process_start) == (session.pid, session.start)
        stage.processes.signal("a", force=True)
        assert (await stage.ended()).signal == 9

    play(scenario)


def test_the_result_of_a_job_that_ended_while_the_agent_was_down_is_reported(
    play: Play, first: Callable[..., FirstSession]
) -> None:
    """A job ends while no agent runs. The next agent reads the exit code, the output and the start and end times from
    the files that the job left."""
    session = first("echo out; exit 4")
    session.wait()
    ended_by = time.time_ns() // 1000
    time.sleep(0.05)

    async def scenario(stage: Stage) -> None:
        stage.processes.adopt("a", session.pid, session.start)
        event = await stage.event(ProcessEnded)
        assert (event.ending.exit_code, event.ending.output_tail) == (4, "out\n")
        assert session.before_wall_us <= event.started_wall_us <= event.ending.finished_wall_us <= ended_by
        assert stage.events == [event]
        stage.processes.forget("a")
        assert stage.processes.output_path("a").read_text() == "out\n"

    play(scenario)


def test_a_death_by_signal_while_no_agent_ran_is_reported(play: Play, first: Callable[..., FirstSession]) -> None:
    """The trampoline records the signal in the status file."""
    session = first("kill -SEGV $$")
    session.wait()

    async def scenario(stage: Stage) -> None:
        stage.processes.adopt("a", session.pid, session.start)
        assert (await stage.ended()).signal == 11

    play(scenario)


def test_a_job_without_a_process_or_a_status_is_lost(play: Play, first: Callable[..., FirstSession]) -> None:
    """After a power failure, or if the trampoline was killed too, the result cannot be known."""
    session = first("sleep 60")
    os.killpg(session.pid, signal.SIGKILL)
    session.wait()

    async def scenario(stage: Stage) -> None:
        stage.processes.adopt("a", session.pid, session.start)
        assert stage.events == [ProcessLost("a", "its process is gone and left no exit status")]

    play(scenario)


def test_an_adopted_job_is_lost_if_another_program_kills_its_trampoline(
    play: Play, first: Callable[..., FirstSession]
) -> None:
    """The agent is not the parent of an adopted trampoline, so it cannot get the exit status."""
    session = first("sleep 60")

    async def scenario(stage: Stage) -> None:
        stage.processes.adopt("a", session.pid, session.start)
        await stage.event(ProcessStarted)
        os.killpg(session.pid, signal.SIGKILL)
        await stage.event(ProcessLost)

    play(scenario)


def test_an_adopted_job_that_the_agent_kills_is_reported_as_killed(
    play: Play, first: Callable[..., FirstSession], tmp_path: Path
) -> None:
    """KILL ends the trampoline before it can write a status. A process that left the group is killed too, because its
    environment names the execution."""
    pids = tmp_path / "pids"
    session = first(f"(setsid sh -c 'echo $$ >> {pids}; exec sleep 60' >/dev/null 2>&1 &); sleep 60")

    async def scenario(stage: Stage) -> None:
        stage.processes.adopt("a", session.pid, session.start)
        await stage.until(lambda: pids.exists() and pids.read_text().endswith("\n"))
        stage.processes.signal("a", force=True)
        assert (await stage.ended()).signal == 9
        escaped = int(pids.read_text())
        await stage.until(lambda: process_stat(escaped) is None)

    play(scenario)


def test_a_reused_pid_is_neither_adopted_nor_signalled(play: Play, first: Callable[..., FirstSession]) -> None:
    """The stored pid now belongs to an unrelated process."""
    session = first("exit 0")
    session.wait()
    unrelated = subprocess.Popen(["/bin/sleep", "60"], start_new_session=True)

    async def scenario(stage: Stage) -> None:
        stat = process_stat(unrelated.pid)
        assert stat
        status = stage.directory / "open/a/status"
        status.write_text("")  # as if its end had not been written
        stage.processes.adopt("a", unrelated.pid, session.start)  # its start differs
        stage.processes.adopt("a", unrelated.pid, stat.start)  # after a reboot even that may agree
        assert [type(event) for event in stage.events] == [ProcessLost, ProcessLost]
        stage.processes.signal("a", force=True)
        assert unrelated.poll() is None

    try:
        play(scenario)
    finally:
        unrelated.kill()
        unrelated.wait()


def test_a_process_that_imitates_the_arguments_of_a_trampoline_is_not_adopted(
    play: Play, first: Callable[..., FirstSession], tmp_path: Path
) -> None:
    """Any user can start a process with the right arguments, but only the real trampoline has the status file open."""
    session = first("exit 0")
    session.wait()
    directory = tmp_path / "executions/open/a"
    impostor = subprocess.Popen(["/bin/sh", "-c", "sleep 60; :", str(directory)], start_new_session=True)

    async def scenario(stage: Stage) -> None:
        (directory / "status").write_text("")
        stage.processes.adopt("a", 0, 0)
        assert [type(event) for event in stage.events] == [ProcessLost]

    try:
        play(scenario)
    finally:
        os.killpg(impostor.pid, signal.SIGKILL)
        impostor.wait()


def test_an_execution_is_lost_if_a_restarted_agent_finds_neither_its_process_nor_its_files(play: Play) -> None:
    """The previous agent recorded the execution as `starting`, and died before it created the execution's directory or
    process."""

    async def scenario(stage: Stage) -> None:
        stage.processes.adopt("a", 0, 0)
        assert [type(event) for event in stage.events] == [ProcessLost]

    play(scenario)


def test_the_status_of_an_earlier_execution_in_a_reused_directory_is_ignored(play: Play) -> None:

    async def scenario(stage: Stage) -> None:
        await stage.run("exit 5", "before")
        stage.processes.forget("before")
        started = await stage.started("sleep 60")
        assert "5 before" in (stage.directory / "open/a/status").read_text()
        stage.processes.close()
        stage.processes.adopt("a", started.pid, started.process_start)
        assert [type(event) for event in stage.events].count(ProcessEnded) == 1
        os.killpg(started.pid, signal.SIGKILL)
        await stage.event(ProcessLost)

    play(scenario)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root: only root can become another user")
def test_a_job_of_another_user_is_adopted(play: Play, first: Callable[..., FirstSession]) -> None:
    """The trampoline runs as the job's user, and is still recognized."""
    session = first("sleep 60", "nobody")

    async def scenario(stage: Stage) -> None:
        stage.processes.adopt("a", 0, 0)
        assert (await stage.event(ProcessStarted)).pid == session.pid
        stage.processes.signal("a", force=False)
        assert (await stage.ended()).signal == 15

    play(scenario, RunAsPolicy(("nobody",)))


def test_a_graceful_shutdown_of_the_agent_leaves_its_jobs_running(play: Play) -> None:
    """The agent only closes the file descriptors that it holds for the jobs."""

    async def scenario(stage: Stage) -> None:
        before = open_descriptors()
        started = await stage.started("sleep 60")
        stage.processes.close()
        assert open_descriptors() == before
        stat = process_stat(started.pid)
        assert stat
        assert stat.state != "Z"
        stage.processes.adopt("a", started.pid, started.process_start)
        assert len(stage.events) == 2

    play(scenario)
