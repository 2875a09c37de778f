"""Runs the agent, and starts it again after a failure. Arguments: the state file, the log, the agent's command.

The process stays in memory, so it imports only the standard library. It locks the state file while it runs, and writes
two process IDs into it: its own, and the agent's, which is 0 while it waits for a restart. Standard error is the log.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from contextlib import suppress

RESTART_SECONDS = 2.0
"""An election takes less than this."""

RESTART_SECONDS_MAX = 60.0
"""The delay doubles up to this, and starts over after an agent has run for this long."""

STOP_SECONDS = 20.0
"""An agent stops within a second. If it hangs, it is killed after this time; its jobs keep running."""

LOG_BYTES_MAX = 5 * 1024 * 1024
"""The system partition of a NAS is small. One previous log is kept."""

LOG_CHECK_SECONDS = 60.0

STOPS = {signal.SIGTERM, signal.SIGINT}
RESET = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}
"""Jobs would inherit the signals that a boot task ignores."""

STDERR_FD = 2


def supervise(state_file: str, log_file: str, command: list[str]) -> None:
    """Return after a stop signal, after the agent has exited with 0, or at once if another supervisor runs."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # a boot task may have ignored it
    signal.pthread_sigmask(signal.SIG_BLOCK, {*STOPS, signal.SIGCHLD, signal.SIGHUP})
    state = os.open(state_file, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        os.lockf(state, os.F_TLOCK, 0)
    except BlockingIOError, PermissionError:
        return
    delay = RESTART_SECONDS
    while True:
        began = time.monotonic()
        if not (failure := _run(command, state, log_file)):
            return
        _record(state, 0)
        if time.monotonic() - began > RESTART_SECONDS_MAX:
            delay = RESTART_SECONDS
        with suppress(OSError):  # the disk is full
            os.write(STDERR_FD, f"supervisor: the agent {failure}; restarting it in {delay:g} s\n".encode())
        if signal.sigtimedwait(STOPS, delay):
            return
        delay = min(2 * delay, RESTART_SECONDS_MAX)


def _run(command: list[str], state: int, log_file: str) -> str:
    """Run the agent once. Returns how it failed; "" = it was meant to stop."""
    try:
        pid = os.posix_spawn(command[0], command, os.environ, setsigmask=(), setsigdef=RESET)
    except OSError as error:
        return f"cannot be executed ({error})"
    _record(state, pid)
    while not (ended := os.waitpid(pid, os.WNOHANG))[0]:
        _rotate(log_file)
        received = signal.sigtimedwait({*STOPS, signal.SIGCHLD}, LOG_CHECK_SECONDS)
        if received and received.si_signo in STOPS:
            _stop(pid)
            return ""
    code = os.waitstatus_to_exitcode(ended[1])
    return f"was killed by signal {-code}" if code < 0 else f"exited with {code}" if code else ""


def _stop(pid: int) -> None:
    """Stop only the agent. Its jobs keep running, and the next agent adopts them."""
    os.kill(pid, signal.SIGTERM)
    deadline = time.monotonic() + STOP_SECONDS
    while not os.waitpid(pid, os.WNOHANG)[0]:
        if not signal.sigtimedwait({signal.SIGCHLD}, max(0, deadline - time.monotonic())):
            os.kill(pid, signal.SIGKILL)
            deadline += STOP_SECONDS


def _record(state: int, agent: int) -> None:
    with suppress(OSError):  # the agent matters more than its record
        os.pwrite(state, f"{os.getpid():10} {agent:10}\n".encode(), 0)


def _rotate(log_file: str) -> None:
    """Copy a long log to LOG.1 and empty it, because the agent keeps it open."""
    with suppress(OSError):
        if os.fstat(STDERR_FD).st_size > LOG_BYTES_MAX:
            with suppress(OSError), open(log_file, "rb") as log, open(f"{log_file}.1", "wb") as copy:  # noqa: PTH123
                copy.writelines(log)
            os.ftruncate(STDERR_FD, 0)


if __name__ == "__main__":
    supervise(sys.argv[1], sys.argv[2], sys.argv[3:])
