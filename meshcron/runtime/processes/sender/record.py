"""Tracks and stops a request in the sender, as runtime/processes/record.py does for a process."""

from __future__ import annotations

import os
import signal
from asyncio import AbstractEventLoop, get_running_loop
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import structlog

from meshcron.domain.model import Usage
from meshcron.runtime.processes.host.table import Table, process_stat, signal_process
from meshcron.runtime.processes.record import Process

UNRESPONSIVE_SECONDS = 20.0
"""A sender that has not ended a request this long after a stop is killed, unless it waits for the disk."""

RESULT_BYTES_MAX = 64

SENDER_DIED = "the process that sends HTTP requests has died, so the request may or may not have arrived"

_log = structlog.get_logger(__name__)


class SenderRequest(Process):
    """An execution without a process, so its `pid` is 0.

    Its `pidfd` is the control socket, which is readable once the request has ended. After an adoption there is none:
    the lock on the output then shows that the request is open, and the sender watches for the stop mark.
    """

    sender_pid: int = 0
    directory: str = ""

    def read_result(self) -> None:
        """Take the result from the control socket. Without it, the status file has the result, if there is one."""
        if self.pidfd < 0:
            return
        words = []
        with suppress(OSError):  # the sender has died before it read a stop
            words = os.read(self.pidfd, RESULT_BYTES_MAX).split()
        match words:
            case [code, cpu_us]:
                self.waited, self.usage = int(code) << 8, Usage(int(cpu_us))
            case [_stopped]:
                self.waited = self.fatal or signal.SIGTERM
            case _ if not self.has_command_ended(self.directory):
                self.waited, self.why = signal.SIGKILL, self.why or SENDER_DIED

    def signal(self, number: int, table: Table | None) -> None:  # noqa: ARG002
        """Ask the sender to end the request. TERM and KILL have the same effect."""
        self.stopped, self.fatal = True, number
        self.end_wait()

    def end_wait(self) -> None:
        """Ask the sender to end the request, and resume it if it is suspended."""
        if self.over:
            return
        with suppress(OSError):
            if self.pidfd >= 0:
                os.write(self.pidfd, b".")
            else:
                Path(self.directory, "stopped").touch()
        self._signal_sender(signal.SIGCONT)
        get_running_loop().call_later(UNRESPONSIVE_SECONDS, self._kill_unresponsive_sender)

    def _kill_unresponsive_sender(self) -> None:
        if self.has_command_ended(self.directory) or not self.output.is_being_copied():  # a copier may hold the lock
            return
        stat = process_stat(self.sender_pid)
        if stat and stat.state == "D":
            get_running_loop().call_later(UNRESPONSIVE_SECONDS, self._kill_unresponsive_sender)
            return
        _log.warning("the sender of HTTP jobs does not stop a request, and is killed", pid=self.sender_pid)
        self._signal_sender(signal.SIGKILL)

    def _signal_sender(self, number: int) -> None:
        stat = process_stat(self.sender_pid)
        if stat and stat.start <= self.start:  # otherwise the PID was reused
            signal_process(stat, number)

    def has_exited_unnoticed(self) -> bool:
        """Whether an adopted request has ended."""
        return not self.over and self.pidfd < 0 and not self.output.is_being_copied()

    def has_survivors(self, table: Table) -> bool:  # noqa: ARG002
        """Return False, because the sender ends the search for a pattern together with its request."""
        return False

    def repeat_term(self, loop: AbstractEventLoop, table: Callable[[], Table]) -> None:
        """Do nothing, because the sender cannot miss a stop."""

    def repeat_kill(self, loop: AbstractEventLoop, table: Callable[[], Table]) -> None:
        """Do nothing, because a request has no descendants."""
