"""The program of the watchdog. It runs while no agent does, and exits with the last job.

It adopts and stops the executions with the agent's own code. It starts no job, and leaves the results in the status
files. Its arguments are the directory of the executions and the limit on an output, in bytes.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path

# These load slowly, and are not needed after the death of an idle agent.
lazy import asyncio

from meshcron.domain.constants import GRACE_US, SECOND_US
from meshcron.runtime.processes.watchdog.locks import agent_lock, holding, is_locked, live_outputs, watchdog_lock
lazy from meshcron.core.events import Event, ProcessEnded, ProcessLost
lazy from meshcron.runtime.processes.directories import open_prefix
lazy from meshcron.runtime.processes.host.table import Table
lazy from meshcron.runtime.processes.launch import RunAsPolicy
lazy from meshcron.runtime.processes.processes import Processes
lazy from meshcron.runtime.processes.trampoline import Deadline, note_fatal_signal, read_status

LOOK_SECONDS = 0.1
"""How often the deadlines and the agent's lock are checked."""

DYING_SECONDS = 1.0
"""How long an agent that dies may keep its lock after its pipe was closed."""

LATE_US = 2 * SECOND_US
"""How long after its deadline a job is stopped. The deadline is set before the spawn, and a stop must not be early."""


class Watchdog:
    """Supervises the executions that are running at its start."""

    def __init__(self, root: Path, output_bytes_max: int) -> None:
        self._root = root
        self._prefix = open_prefix(root)
        self._processes = Processes(
            root,
            self._on_event,
            policy=RunAsPolicy(),
            output_bytes_max=output_bytes_max,
            wall_clock_us=lambda: time.time_ns() // 1000,
        )
        self._deadlines: dict[str, Deadline] = {}
        self._kills: dict[str, asyncio.TimerHandle] = {}

    async def run(self, outputs: list[Path]) -> None:
        """Supervise the executions with these outputs, until all have ended or an agent starts."""
        self._processes.start()
        trampolines = Table.taken().trampolines(self._prefix)
        for directory in (output.parent for output in outputs if str(output).startswith(self._prefix)):
            self._adopt(directory, trampolines.get(str(directory), 0))
        while not is_locked(agent_lock(self._root)) and (self._processes.is_busy or any(map(is_locked, outputs))):
            self._stop_overdue()
            await asyncio.sleep(LOOK_SECONDS)
        self._processes.close()

    def _adopt(self, directory: Path, pid: int) -> None:
        execution_id = directory.name
        try:
            status = read_status(directory / "status", execution_id)
        except OSError:  # the other executions must not suffer, and the next agent reports the error
            return
        if status.stop:  # the adoption completes the stop, also if only other processes of the session are left
            self._processes.adopt(execution_id, status.stop.pid, status.stop.start)
            return
        if status.deadline:
            self._deadlines[execution_id] = status.deadline
        self._processes.adopt(execution_id, pid, 0)

    def _stop_overdue(self) -> None:
        overdue = [execution_id for execution_id, deadline in self._deadlines.items() if deadline.has_passed(LATE_US)]
        for execution_id in overdue:
            del self._deadlines[execution_id]
            self._kills[execution_id] = asyncio.get_running_loop().call_later(
                GRACE_US / SECOND_US, self._processes.signal, execution_id, True
            )
            self._processes.signal(execution_id, force=False)

    def _on_event(self, event: Event) -> None:
        if not isinstance(event, ProcessEnded | ProcessLost):
            return
        self._deadlines.pop(event.execution_id, None)
        if kill := self._kills.pop(event.execution_id, None):
            kill.cancel()
        if isinstance(event, ProcessEnded) and event.ending.signal:
            note_fatal_signal(self._prefix + event.execution_id, event.execution_id, event.ending.signal)


def main(root: Path, output_bytes_max: int) -> None:
    """Supervise the executions below `root`, unless an agent does."""
    if is_locked(agent_lock(root), DYING_SECONDS):
        return
    with holding(watchdog_lock(root)):
        if not is_locked(agent_lock(root)) and (outputs := live_outputs(root)):
            asyncio.run(Watchdog(root, output_bytes_max).run(outputs))


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
