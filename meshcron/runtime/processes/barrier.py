"""The start barrier: lets a process that was spawned early wait for its due time, with or without an agent.

A barrier is a pipe. Its only writer is a `dd` that copies one reading of a kernel timer into a file in memory, and
exits. The end of the pipe wakes all waiting processes. The timer ticks every microsecond from the due time on, so the
reading tells when the barrier opened. If the file is empty, `dd` died early, and nothing starts.

A waiting process and the agent race for the *claim*: each appends a word to the status file, and the first word wins.
Appending is atomic, needs no new file, and works for a user who cannot enter the execution's directory.
"""

from __future__ import annotations

import errno
import fcntl
import os
import sys
import time
import weakref
from asyncio import AbstractEventLoop
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from msgspec import Struct

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Barrier
from meshcron.runtime.processes.host import syscalls
from meshcron.runtime.processes.host.libc_spawn import FileActions, posix_spawn
from meshcron.runtime.processes.trampoline import NOT_STARTED, STARTED, WAITING, Wait, read_status

PIPE_FD, CLAIMS_FD, OPENED_FD, STATUS_FD = 4, 5, 6, 7
"""The descriptors of a waiting process. It reads the status file through CLAIMS_FD and appends through STATUS_FD."""

_FREE_FD = 10
"""The agent's copies of those descriptors have at least this number, so that passing one overwrites no other."""

GRID_US = 500
"""Due times are rounded up to a multiple of this, so that executions that are due together share a barrier."""

WAIT_VARIABLE = "MESHCRON_WAIT"
"""The environment variable that holds `wait_script`, so that `ps` shows little more than the job's command."""

WAIT_COMMAND = f'eval "${WAIT_VARIABLE}"; '

_UPTIME = "/proc/uptime"
"""The only clock that a shell can read without a fork. It counts hundredths of a second, also during a suspend."""


def boot_us() -> int:
    """Return the monotonic time that barriers use. It includes suspended time."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000


def wait_script(barrier: Barrier) -> str:
    """Return the shell commands that wait at a barrier, and exit unless they win the claim. Raises OSError.

    They are builtins, so the job's command can follow in the same shell. They enter the working directory again,
    because a deployment may have replaced it during the wait.
    """
    # A container may have its own uptime, so the deadline is converted by the time that is left.
    uptime = int(Path(_UPTIME).read_bytes().split()[0].replace(b".", b""))
    deadline = uptime + (barrier.deadline_boot_us - boot_us()) // 10_000
    word = WAIT_VARIABLE
    return (
        f"read -r {word} <&{PIPE_FD}; "
        f"[ -s /proc/self/fd/{OPENED_FD} ] && read -r {word} <{_UPTIME} && {word}=${{{word}%% *}} && "
        f'[ "${{{word}%.*}}${{{word}#*.}}" -lt {deadline} ] && echo {STARTED} >&{STATUS_FD} || '
        f"{{ echo {NOT_STARTED} >&{STATUS_FD}; exit 1; }}; "
        f"while read -r {word} <&{CLAIMS_FD} || exit 1; do "
        f"case ${word} in {STARTED}) break;; *{NOT_STARTED}) exit 1;; esac; done; "
        f"exec {PIPE_FD}<&- {CLAIMS_FD}<&- {OPENED_FD}<&- {STATUS_FD}>&-; "
        f'cd -- "$PWD" || exit 126; unset {word} OLDPWD'
    )


def claim_not_started(directory: str, execution_id: str) -> str:
    """Try to prevent a waiting process from starting its command. Returns the word that has the claim, or "".

    Raises OSError.
    """
    path = Path(directory, "status")
    if claim := read_status(path, execution_id).claim:
        return claim
    fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
    try:
        os.write(fd, f"{NOT_STARTED}\n".encode())
    finally:
        os.close(fd)
    return read_status(path, execution_id).claim


class BarrierSlot(Struct, frozen=True):
    """One execution's place at a barrier."""

    wait: Wait
    descriptors: dict[int, int]
    """The agent's descriptors, by the number that they get in the process. The recipient must close them."""


class _TimerReading:
    """The file in memory that gets the reading of a barrier's timer. It is closed with its last reference."""

    def __init__(self) -> None:
        """Raises OSError."""
        self.fd = syscalls.memory_file("barrier")
        weakref.finalize(self, os.close, self.fd)
        os.fchmod(self.fd, 0o600)  # the jobs of several users share it, and none may write to it

    def late_us(self) -> int:
        """Return how long after its due time the barrier has opened."""
        return int.from_bytes(os.pread(self.fd, 8, 0), sys.byteorder)


class _Pipe(Struct):
    reading: int
    timer: _TimerReading


class Barriers:
    """Creates one barrier for each due time, and gives executions their places at it."""

    def __init__(self, loop: AbstractEventLoop, dd: str, wall_clock_us: Callable[[], int]) -> None:
        self._loop = loop
        self._dd = dd
        self._wall_clock_us = wall_clock_us
        self._pipes: dict[int, _Pipe] = {}

    def close(self) -> None:
        """Release the agent's descriptors. The barriers still open on time."""
        for opens_us in list(self._pipes):
            self._release(opens_us)

    def join(self, execution_id: str, directory: str, barrier: Barrier) -> BarrierSlot:
        """Prepare an execution's directory for a process that waits at `barrier`. Raises OSError."""
        opens_us = -(-barrier.opens_boot_us // GRID_US) * GRID_US
        pipe = self._pipes.get(opens_us) or self._create(opens_us)
        # The wall clock is read last, so that a delay between the two readings cannot date a start before its time.
        remaining_us = opens_us - boot_us()
        wait = Wait(opens_us, self._wall_clock_us() + remaining_us, pipe.timer.late_us)
        with ExitStack() as stack, ExitStack() as on_error:
            status = os.open(f"{directory}/status", os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
            stack.callback(os.close, status)
            line = f"{WAITING} {execution_id} {wait.opens_boot_us} {wait.opens_wall_us}\n".encode()
            if os.write(status, line) < len(line):  # the offset is now where the claims begin
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            measured = os.open(f"/proc/self/fd/{pipe.timer.fd}", os.O_RDONLY | os.O_CLOEXEC)
            stack.callback(os.close, measured)
            descriptors: dict[int, int] = {}
            for number, fd in ((PIPE_FD, pipe.reading), (CLAIMS_FD, status), (OPENED_FD, measured)):
                descriptors[number] = fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, _FREE_FD)
                on_error.callback(os.close, descriptors[number])
            on_error.pop_all()
        return BarrierSlot(wait, descriptors)

    def _create(self, opens_us: int) -> _Pipe:
        timer_reading = _TimerReading()
        with ExitStack() as stack:
            timer = syscalls.microsecond_timer(opens_us)
            stack.callback(os.close, timer)
            reading, writing = os.pipe2(os.O_CLOEXEC)
            stack.callback(os.close, writing)
            try:
                with FileActions() as actions:
                    actions.dup2(timer, 0)
                    actions.dup2(writing, 3)
                    actions.dup2(timer_reading.fd, 1)
                    actions.open(2, os.devnull, os.O_WRONLY, 0)
                    # Its own session lets it outlive the agent, and makes the Reaper collect it.
                    posix_spawn([self._dd, "bs=8", "count=1"], (), actions)
            except OSError:
                os.close(reading)
                raise
        pipe = self._pipes[opens_us] = _Pipe(reading, timer_reading)
        self._loop.call_later((opens_us - boot_us()) / SECOND_US, self._release, opens_us)
        return pipe

    def _release(self, opens_us: int) -> None:
        if pipe := self._pipes.pop(opens_us, None):
            os.close(pipe.reading)
