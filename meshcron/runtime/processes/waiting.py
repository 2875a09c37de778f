"""Tracks a process at a start barrier until it starts its command or is cancelled. barrier.py explains the claim."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from meshcron.core.events import Event, ProcessCancelled, ProcessLost, ProcessStarted
from meshcron.domain.constants import SECOND_US
from meshcron.domain.reasons import MACHINE_RESTARTED, NO_EXIT_STATUS
from meshcron.runtime.processes.barrier import boot_us, claim_not_started
from meshcron.runtime.processes.directories import ExecutionDirectories
from meshcron.runtime.processes.host.agent_limits import SHORTAGE_ERRORS
from meshcron.runtime.processes.host.table import TICK_NS
from meshcron.runtime.processes.record import Process
from meshcron.runtime.processes.secrets import remove_files
from meshcron.runtime.processes.trampoline import NOT_STARTED, STARTED, read_status

CLAIM_SECONDS = 0.02
"""How long after its due time a waiting process is first checked. The agent leaves the CPU to the jobs until then."""

STUCK_SECONDS = 2.0
"""A process that still waits this long after its due time is cancelled, because its timeout has not begun to count."""


class WaitingProcesses:
    """Reads and decides the claims of waiting processes, and emits the outcome."""

    def __init__(
        self, directories: ExecutionDirectories, emit: Callable[[Event], None], check_within: Callable[[float], None]
    ) -> None:
        """`check_within` requests another call of `check` within that many seconds."""
        self._directories = directories
        self._emit = emit
        self._check_within = check_within
        self.cancelled: set[str] = set()
        """The cancelled executions whose directories remain, as proof, until the cancellation is persisted."""

    def check(self, process: Process) -> None:
        """Find out whether a waiting process has started its command or was cancelled. Ignores other processes."""
        if process.wait is None:
            return
        left = (process.wait.opens_boot_us - boot_us()) / SECOND_US
        with suppress(OSError):  # out of descriptors: the next check tries again
            if left < -STUCK_SECONDS:
                self.cancel(process)
            else:
                status = Path(self._directories.path(process.execution_id), "status")
                self._on_claim(process, read_status(status, process.execution_id).claim)
        if left > 0:
            self._check_within(left + CLAIM_SECONDS)

    def cancel(self, process: Process) -> None:
        """Keep a waiting process from starting its command, unless it has just done so. Raises OSError."""
        self._on_claim(process, claim_not_started(self._directories.path(process.execution_id), process.execution_id))

    def conclude(self, process: Process) -> bool:
        """Decide the claim of a waiting process whose wrapper shell has exited. Returns False if it had started.

        Raises OSError if a resource is short, and can then be called again.
        """
        execution_id, claim = process.execution_id, ""
        try:
            claim = claim_not_started(self._directories.path(execution_id), execution_id)
        except OSError as error:
            if error.errno in SHORTAGE_ERRORS:
                raise
        if claim == STARTED:
            self._on_claim(process, claim)
            return False
        remove_files(execution_id)
        process.output.close()
        self.cancelled.add(execution_id)
        # After a reboot the file proves nothing, because it is not synced.
        if claim == NOT_STARTED and process.why != MACHINE_RESTARTED:
            self._emit(ProcessCancelled(execution_id))
        else:
            self._emit(ProcessLost(execution_id, process.why or NO_EXIT_STATUS))
        return True

    def _on_claim(self, process: Process, claim: str) -> None:
        if claim == STARTED and (wait := process.wait):
            process.wait = None
            opened_us = wait.opens_boot_us + wait.late_us()
            started_us = max(opened_us, process.start * TICK_NS // 1000)  # a slow spawn may miss the opening
            wall_us = wait.opens_wall_us + started_us - wait.opens_boot_us
            self._emit(ProcessStarted(process.execution_id, process.pid, process.start, wall_us, started_us))
        elif claim == NOT_STARTED and not process.over:
            process.end_wait()
