"""The agent's side of the fork server: starts it on demand, passes jobs to it, and kills it if it is frozen."""

from __future__ import annotations

import fcntl
import math
import os
import socket
import sys
import time
from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from threading import Lock

import structlog

from meshcron.runtime.processes.forks import lifeline
from meshcron.runtime.processes.host.libc_spawn import FileActions, posix_spawn
from meshcron.runtime.processes.host.oom import OOM_SCORES
from meshcron.runtime.processes.host.table import process_stat

IDLE_SECONDS = 90.0
"""The server exits after this time without a job. A job that comes later than that after the last one is not forked."""

FROZEN_SECONDS, BUSY_SECONDS = 3.0, 20.0
"""The server is killed if it has jobs and acknowledges none for this long. The second limit applies while it runs or
waits for a processor or the disk, because the fallback would add to the load."""

CHECK_SECONDS = 0.25

LIFETIME_SECONDS = 600.0
"""An older server is replaced, so that changes also take effect in files that it does not check."""

QUEUE_BYTES = 1024 * 1024
"""The requested size of the socket's buffer. Linux's default maximum holds about 550 jobs; further ones fall back."""

PACKAGE = Path(__file__).parents[3]

SOURCES = (
    "tls.py",
    "runtime/processes/http_request.py",
    *(f"runtime/processes/forks/{name}.py" for name in ("lifeline", "sender", "server")),
)
"""The server's code, relative to PACKAGE."""

_START = f"import sys; sys.path.append(sys.argv[1]); from {__package__}.server import main; main(float(sys.argv[2]))"

_log = structlog.get_logger(__name__)


def _sources() -> list[bytes]:
    """Read the server's code. Returns [] if a file cannot be read."""
    try:
        return [(PACKAGE / name).read_bytes() for name in SOURCES]
    except OSError:
        return []


class _Connection:
    """One server process. It is killed when this is closed, or when the agent dies."""

    def __init__(self) -> None:
        """Start the server. Raises OSError."""
        with ExitStack() as stack, ExitStack() as kept, FileActions() as actions:
            self.socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
            kept.enter_context(self.socket)
            stack.enter_context(theirs)
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, QUEUE_BYTES)
            watched, held = os.pipe2(os.O_CLOEXEC)
            stack.callback(os.close, watched)
            kept.callback(os.close, held)
            for number, fd in enumerate((theirs.fileno(), watched), 3):
                copy = fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 5)  # so that passing one overwrites no other
                stack.callback(os.close, copy)
                actions.dup2(copy, number)
            for number in range(3):
                actions.open(number, os.devnull, os.O_RDWR, 0)
            argv = [sys.executable, "-I", "-S", "-c", _START, str(PACKAGE.parent), str(IDLE_SECONDS)]
            self.pid = posix_spawn(OOM_SCORES.as_job(argv), (), actions)
            lifeline.arm(watched, -self.pid)
            self.close = kept.pop_all().close
        self.started_at = self.progress_at = time.monotonic()
        self.unacknowledged = 0
        self.has_worked = False

    def send(self, fds: Sequence[int]) -> None:
        """Queue a job. Raises OSError."""
        socket.send_fds(self.socket, [b"."], fds)
        if not self.unacknowledged:
            self.progress_at = time.monotonic()
        self.unacknowledged += 1

    def is_usable(self) -> bool:
        """Read the acknowledgments. Returns False if the server has exited or is frozen."""
        try:
            while self.socket.recv(1):
                self.unacknowledged -= 1
                self.progress_at, self.has_worked = time.monotonic(), True
        except OSError as error:
            return isinstance(error, BlockingIOError) and not self._is_frozen()
        return False

    def _is_frozen(self) -> bool:
        silent = time.monotonic() - self.progress_at
        if not self.unacknowledged or silent < FROZEN_SECONDS:
            return False
        if silent < BUSY_SECONDS and (stat := process_stat(self.pid)) and stat.state in "RD":
            return False
        _log.warning("the fork server of HTTP jobs does not respond, and is killed", pid=self.pid)
        return True


class ForkServer:
    """The agent's fork server, which runs only while http jobs are frequent.

    The threads that spawn call `submit`, so the server has the priority of jobs. All else runs on the event loop.
    """

    def __init__(self) -> None:
        self._sources = _sources()
        self._lock = Lock()
        self._connection: _Connection | None = None
        self._last_job_at = self._failed_at = -math.inf
        self._timer: TimerHandle | None = None

    def count_job(self) -> bool:
        """Note a job that could be forked, and return whether it should be."""
        before, now = self._last_job_at, time.monotonic()
        self._last_job_at = now
        return now - before < IDLE_SECONDS

    def submit(self, fds: Sequence[int]) -> None:
        """Pass a job's descriptors to the server. After any failure, the job's shell finds no sender."""
        # After an upgrade, a running server has old code, and a new one may not understand this agent.
        is_current = bool(self._sources) and _sources() == self._sources
        with self._lock, suppress(OSError):
            now, old = time.monotonic(), self._checked()
            if not is_current or (old and not old.unacknowledged and now - old.started_at > LIFETIME_SECONDS):
                self._kill()
            if is_current and now - self._failed_at >= IDLE_SECONDS:
                self._connection = self._connection or _Connection()
                self._connection.send(fds)

    def watch(self, loop: AbstractEventLoop) -> None:
        """Check the server until it has acknowledged all submitted jobs, or has been killed."""
        self._timer = self._timer or loop.call_later(CHECK_SECONDS, self._check, loop)

    def close(self) -> None:
        """Kill the server. Its senders continue, and the jobs in its queue fall back."""
        if self._timer:
            self._timer.cancel()
        with self._lock:
            self._kill()

    def _check(self, loop: AbstractEventLoop) -> None:
        self._timer = None
        with self._lock:
            if (connection := self._checked()) and connection.unacknowledged:
                self.watch(loop)

    def _checked(self) -> _Connection | None:
        if self._connection and not self._connection.is_usable():
            if not self._connection.has_worked:  # do not pay for a useless start with every job
                self._failed_at = time.monotonic()
            self._kill()
        return self._connection

    def _kill(self) -> None:
        if self._connection:
            self._connection.close()
            self._connection = None
