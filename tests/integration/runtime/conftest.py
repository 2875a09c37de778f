"""Fixtures for tests with real job processes: a `Processes` on its own event loop, and waits with a deadline."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from meshcron.core.events import Event, ProcessEnded, ProcessLost, ProcessNotStarted, ProcessStarted
from meshcron.domain.model import Ending, Launch, Limits
from meshcron.runtime.processes import processes
from meshcron.runtime.processes.launch import RunAsPolicy
from meshcron.runtime.processes.processes import Processes

DEADLINE_SECONDS = 20.0
OWN_USER_ONLY = RunAsPolicy()


def wall_us() -> int:
    return time.time_ns() // 1000


class Stage:
    """Wraps a `Processes` in place of the driver, and records the events that it emits."""

    def __init__(self, directory: Path, policy: RunAsPolicy, output_bytes_max: int) -> None:
        self.directory = directory
        self.events: list[Event] = []
        self._new_processes = lambda: Processes(
            directory, self.events.append, policy=policy, output_bytes_max=output_bytes_max, wall_clock_us=wall_us
        )
        self.processes = self._new_processes()

    def restart(self, started: ProcessStarted) -> None:
        """Replace the `Processes` as a restart of the agent does, and adopt an execution."""
        self.processes.close()
        self.start_again(started)

    def start_again(self, started: ProcessStarted) -> None:
        """The second half of `restart`."""
        self.processes = self._new_processes()
        self.processes.start()
        self.processes.adopt(started.execution_id, started.pid, started.process_start)

    def launch(self, command: str, execution_id: str = "a", **fields: Any) -> str:
        defaults: dict[str, Any] = {
            "shell": True,
            "env": {},
            "cwd": "",
            "run_as_user": "",
            "payload": "",
            "nice": 0,
            "limits": Limits(),
        }
        self.processes.launch(Launch(execution_id=execution_id, command=command, **(defaults | fields)))
        return execution_id

    async def until(self, condition: Callable[[], Any]) -> None:
        """Wait until the condition is true, and fail after the deadline."""
        async with asyncio.timeout(DEADLINE_SECONDS):
            while not condition():  # noqa: ASYNC110 - other processes set no asyncio.Event
                await asyncio.sleep(0.005)

    async def event[E: (ProcessStarted, ProcessEnded, ProcessLost, ProcessNotStarted)](
        self, kind: type[E], execution_id: str = "a"
    ) -> E:
        """Wait for the first event of this type for the execution, and return it."""

        def found() -> list[E]:
            return [event for event in self.events if isinstance(event, kind) and event.execution_id == execution_id]

        try:
            await self.until(found)
        except TimeoutError:
            pytest.fail(f"no {kind.__name__} of {execution_id}, but {self.events}")
        return found()[0]

    async def started(self, command: str, execution_id: str = "a", **fields: Any) -> ProcessStarted:
        return await self.event(ProcessStarted, self.launch(command, execution_id, **fields))

    async def ended(self, execution_id: str = "a") -> Ending:
        return (await self.event(ProcessEnded, execution_id)).ending

    async def run(self, command: str, execution_id: str = "a", **fields: Any) -> Ending:
        return await self.ended(self.launch(command, execution_id, **fields))

    async def refused(self, command: str, execution_id: str = "a", **fields: Any) -> str:
        return (await self.event(ProcessNotStarted, self.launch(command, execution_id, **fields))).why

    async def output(self, command: str, execution_id: str = "a", **fields: Any) -> str:
        """Run a command, assert that it succeeds, and return its output."""
        ending = await self.run(command, execution_id, **fields)
        assert ending.exit_code == 0, ending
        return ending.output_tail

    def still_open(self) -> set[str]:
        """The executions that may still have processes."""
        over = {event.execution_id for event in self.events if isinstance(event, ProcessEnded | ProcessLost)}
        return {event.execution_id for event in self.events if isinstance(event, ProcessStarted)} - over


Play = Callable[..., None]


@pytest.fixture
def play(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Play:
    """Run a scenario, which is a coroutine function that takes a Stage, and then kill the jobs that it left running.
    The priority of the test process is not raised."""
    monkeypatch.setattr(processes, "raise_priority", lambda: None)

    def perform(
        scenario: Callable[[Stage], Awaitable[None]],
        policy: RunAsPolicy = OWN_USER_ONLY,
        output_bytes_max: int = 10 * 1024 * 1024,
    ) -> None:
        async def main() -> None:
            stage = Stage(tmp_path / "executions", policy, output_bytes_max)
            stage.processes.start()
            try:
                await scenario(stage)
            finally:
                for execution_id in stage.still_open():
                    stage.processes.signal(execution_id, force=True)
            await stage.until(lambda: not stage.still_open())  # not after a failure, whose error it would hide
            stage.processes.close()

        asyncio.run(main())

    return perform
