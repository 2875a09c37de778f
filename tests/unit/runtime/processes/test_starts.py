"""The steps from a launch to a process, with a fake spawner that responds when the scenario decides."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from meshcron.core.events import Event, ProcessLost, ProcessNotStarted
from meshcron.domain.model import Launch, Limits
from meshcron.runtime.processes import starts
from meshcron.runtime.processes.directories import ExecutionDirectories
from meshcron.runtime.processes.launch import Plan, Planner, RunAsPolicy, Tools, User
from meshcron.runtime.processes.output import OutputFile
from meshcron.runtime.processes.record import Process
from meshcron.runtime.processes.spawn import Copier
from meshcron.runtime.processes.spawner import Outcome, Spawned
from meshcron.runtime.processes.starts import PENDING_SPAWNS_MAX, Starts

PID = 5_000_000
"""Above any pid that the kernel gives."""


class FakeSpawner:
    """A spawner that only records the executions to start."""

    def __init__(self, done: Callable[[str, Outcome], None], wall_clock_us: Callable[[], int]) -> None:
        self.done = done
        self.wanted: list[str] = []
        self.closed = False

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        pass

    def spawn(self, execution_id: str, plan: Plan, directory: str) -> None:
        self.wanted.append(execution_id)

    def close(self) -> None:
        self.closed = True
        for execution_id in self.wanted:
            self.done(execution_id, spawned())


def spawned() -> Spawned:
    return Spawned(PID, 1, os.open(os.devnull, os.O_RDONLY), 7, Copier(PID + 1, (0, 0), is_plain=True))


class Stage:
    """Wraps a `Starts`, and records its events and the processes that it hands over."""

    def __init__(self, directory: Path) -> None:
        directories = ExecutionDirectories(directory)
        directories.start()
        self.events: list[Event] = []
        self.processes: list[tuple[str, int, bool | None]] = []
        self.starts = Starts(
            directories, lambda path: OutputFile.open(f"{path}/output", 65536), self.take, self.events.append, lambda: 0
        )
        self.starts.start(asyncio.get_running_loop(), Planner(RunAsPolicy(), User.own(), Tools.found()))
        self.kernel: Any = self.starts._spawner

    def take(self, process: Process, wall_us: int, stop: bool | None) -> None:
        assert process.child
        self.processes.append((process.execution_id, wall_us, stop))
        process.output.close()
        os.close(process.pidfd)

    def launch(self, execution_id: str) -> None:
        self.starts.launch(
            Launch(
                execution_id=execution_id,
                command="true",
                shell=True,
                env={},
                cwd="",
                run_as_user="",
                payload="",
                nice=0,
                limits=Limits(),
            )
        )

    async def handed_over(self, count: int) -> None:
        """Wait until this many spawns have been requested."""
        async with asyncio.timeout(10):
            while len(self.kernel.wanted) < count:  # noqa: ASYNC110 - turns of the loop are what is waited for
                await asyncio.sleep(0)


Play = Callable[[Callable[[Stage], Awaitable[None]]], None]


def open_descriptors() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))


@pytest.fixture
def play(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Play:
    """Run a scenario, close the `Starts`, and assert that no descriptor has leaked."""
    monkeypatch.setattr(starts, "Spawner", FakeSpawner)

    def perform(scenario: Callable[[Stage], Awaitable[None]]) -> None:
        async def main() -> None:
            before = open_descriptors()
            stage = Stage(tmp_path / "executions")
            await scenario(stage)
            stage.starts.close()
            assert open_descriptors() == before

        asyncio.run(main())

    return perform


def test_the_agent_tracks_a_command_as_starting_until_its_process_is_spawned(play: Play) -> None:
    """A launch stays in the set of pending starts until its process has a pid. It is then handed to the code that
    tracks running processes."""

    async def scenario(stage: Stage) -> None:
        stage.launch("a")
        assert "a" in stage.starts
        await stage.handed_over(1)
        assert "a" in stage.starts
        stage.kernel.done(stage.kernel.wanted.pop(), spawned())
        assert "a" not in stage.starts
        assert (stage.processes, stage.events) == ([("a", 7, None)], [])

    play(scenario)


@pytest.mark.parametrize(("stops", "handed_over"), [([False], False), ([False, True, False], True)])
def test_a_stop_request_during_a_spawn_takes_effect_once_the_process_exists(
    play: Play, stops: list[bool], handed_over: bool
) -> None:
    """A process cannot be signalled before it has a pid, so the agent remembers the request until then. If several
    requests arrive and any of them is forced, the stop is forced."""

    async def scenario(stage: Stage) -> None:
        stage.launch("a")
        await stage.handed_over(1)
        for force in stops:
            stage.starts.stop("a", force=force)
        stage.kernel.done(stage.kernel.wanted.pop(), spawned())
        assert stage.processes == [("a", 7, handed_over)]

    play(scenario)


def test_a_launch_can_be_stopped_while_it_waits_to_be_spawned(play: Play) -> None:
    """Only a limited number of processes are spawned at a time, and further launches wait in a queue. A launch that is
    stopped in this queue never gets a process."""

    async def scenario(stage: Stage) -> None:
        for number in range(PENDING_SPAWNS_MAX + 2):
            stage.launch(f"{number}")
        await stage.handed_over(PENDING_SPAWNS_MAX)
        waiting = f"{PENDING_SPAWNS_MAX}"
        stage.starts.stop(waiting, force=False)
        assert stage.events == [ProcessNotStarted(waiting, "stopped before it was started")]
        assert waiting not in stage.starts
        stage.kernel.done(stage.kernel.wanted[0], OSError(11, "no"))
        await stage.handed_over(PENDING_SPAWNS_MAX + 1)
        assert stage.kernel.wanted.pop(0) == "0"
        assert stage.kernel.wanted[-1] == f"{PENDING_SPAWNS_MAX + 1}"

    play(scenario)


def test_a_process_that_cannot_be_spawned_is_reported_as_not_started(play: Play) -> None:
    """The operating system refuses to create the process. The `ProcessNotStarted` event includes its error message."""

    async def scenario(stage: Stage) -> None:
        stage.launch("a")
        await stage.handed_over(1)
        stage.kernel.done(stage.kernel.wanted.pop(), OSError(12, "Cannot allocate memory"))
        assert stage.events == [ProcessNotStarted("a", "cannot be started: Cannot allocate memory")]
        assert "a" not in stage.starts

    play(scenario)


def test_a_reused_output_file_is_emptied_before_the_start(play: Play, tmp_path: Path) -> None:
    """The execution gets the output file of an earlier one, and another process has written to that file in the
    meantime."""

    async def scenario(stage: Stage) -> None:
        spare = tmp_path / "executions" / "open" / "spare"
        stage.starts._directories.take("spare")
        (spare / "output").write_text("of another")
        stage.starts._directories.retire("spare", empty=True, reusable=True)
        stage.launch("a")
        await stage.handed_over(1)
        assert (tmp_path / "executions" / "open" / "a" / "output").read_text() == ""
        assert not spare.exists()

    play(scenario)


def test_a_second_launch_with_the_same_execution_id_starts_no_process(play: Play) -> None:
    """Each launch creates a directory that is named after its execution. If that directory already exists, the command
    may have run before. The second launch is therefore reported as lost."""

    async def scenario(stage: Stage) -> None:
        stage.launch("a")
        await stage.handed_over(1)
        stage.kernel.done(stage.kernel.wanted.pop(), spawned())
        stage.launch("a")
        while not stage.events:  # noqa: ASYNC110 - turns of the loop are what is waited for
            await asyncio.sleep(0)
        assert stage.events == [ProcessLost("a", "it was started before, and is not started twice")]
        assert stage.kernel.wanted == []

    play(scenario)


def test_an_unknown_child_process_may_belong_to_a_spawn_that_is_still_pending(play: Play) -> None:
    """The agent sees a child process with an unknown pid while two jobs are being spawned. The child may belong to
    either job until both spawns have finished. A spawn that begins later cannot have created it."""

    async def scenario(stage: Stage) -> None:
        assert not stage.starts.may_have_made(PID + 1)
        for name in ("a", "b"):
            stage.launch(name)
        await stage.handed_over(2)
        assert stage.starts.may_have_made(PID + 1)
        stage.launch("c")
        await stage.handed_over(3)
        stage.kernel.done("a", OSError(11, "no"))
        assert stage.starts.may_have_made(PID + 1)
        stage.kernel.done("b", OSError(11, "no"))
        assert not stage.starts.may_have_made(PID + 1)
        assert stage.starts.may_have_made(PID + 2)
        del stage.kernel.wanted[:2]

    play(scenario)


def test_queued_launches_are_still_spawned_when_the_agent_shuts_down(play: Play) -> None:
    """The processes are left for the next agent to adopt. The closing agent does not track them, and emits no event."""

    async def scenario(stage: Stage) -> None:
        for number in range(PENDING_SPAWNS_MAX + 1):
            stage.launch(f"{number}")
        await stage.handed_over(PENDING_SPAWNS_MAX)
        stage.starts.close()
        assert len(stage.kernel.wanted) == PENDING_SPAWNS_MAX + 1
        stage.kernel.wanted.clear()
        await asyncio.sleep(0)
        assert (stage.kernel.wanted, stage.processes, stage.events) == ([], [], [])

    play(scenario)
