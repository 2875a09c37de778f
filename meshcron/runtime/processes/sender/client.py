"""The agent's side of the sender: starts it on demand, and passes requests to it."""

from __future__ import annotations

import json
import math
import os
import socket
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack

import structlog

from meshcron.runtime.installation import PACKAGE, Sources
from meshcron.runtime.processes.host.libc_spawn import FileActions, posix_spawn
from meshcron.runtime.processes.host.oom import OOM_SCORES

IDLE_SECONDS = 90.0
"""The sender exits after this time without a request. So a job of every minute keeps it."""

LIFETIME_SECONDS = 600.0
"""An older sender gets no more requests, so that its memory is returned, and every change of a file takes effect."""

START_SECONDS = 20.0
"""The time limit for the start of a sender."""

RETRY_SECONDS = 90.0
"""How long jobs start their own processes after a sender has failed to start."""

QUEUE_BYTES = 1024 * 1024
"""The requested size of the socket's buffer. Linux's default maximum holds about 550 requests."""

GREETING_BYTES_MAX = 64 * 1024

SOURCES = (
    "connecting.py",
    "http_urls.py",
    "tls.py",
    "domain/constants.py",
    "domain/request_variables.py",
    "runtime/processes/mask_output.py",
    "runtime/processes/secret_forms.py",
    *(f"runtime/processes/http_{name}.py" for name in ("connections", "context", "redirects", "request", "variables")),
    *(f"runtime/processes/sender/{name}.py" for name in ("program", "request", "searches")),
)
"""The sender's code, relative to PACKAGE."""

_START = (
    "import sys; sys.path.append(sys.argv[1]); sys.executable = sys.argv[3]; "
    f"from {__package__}.program import main; main(float(sys.argv[2]))"
)
"""The spare Python must be started through its wrapper. With -S, it would take its bare interpreter for itself."""

_log = structlog.get_logger(__name__)


def _versions(paths: Iterable[str]) -> list[tuple[int, ...]]:
    """Return a value that changes when one of the files is written, replaced, created or deleted."""
    versions: list[tuple[int, ...]] = []
    for path in paths:
        try:
            stat = os.stat(path)  # noqa: PTH116 - a hot path
            versions.append((stat.st_dev, stat.st_ino, stat.st_size, stat.st_ctime_ns))
        except OSError:
            versions.append(())
    return versions


class Sender:
    """One sender process. After `close`, or the agent's death, it finishes its requests and exits."""

    def __init__(self) -> None:
        """Start the process, and wait for its greeting, which has its capacity and the files that it depends on.

        Raises OSError or ValueError.
        """
        with ExitStack() as on_error:
            self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
            on_error.enter_context(self._socket)
            with theirs, FileActions() as actions:
                actions.dup2(theirs.fileno(), 0)
                for number in (1, 2):
                    actions.open(number, os.devnull, os.O_WRONLY, 0)
                arguments = [str(PACKAGE.parent), str(IDLE_SECONDS), sys.executable]
                argv = [sys.executable, "-I", "-S", "-c", _START, *arguments]
                self.pid = posix_spawn(OOM_SCORES.as_job(argv), (), actions)
            self._socket.settimeout(START_SECONDS)
            greeting = self._socket.recv(GREETING_BYTES_MAX)
            if not greeting:
                raise ChildProcessError("it has exited at its start")
            self._requests_left, self._files = json.loads(greeting)
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, QUEUE_BYTES)
            self._socket.setblocking(False)
            on_error.pop_all()
        self._versions = _versions(self._files)
        self._started_at = time.monotonic()

    def is_usable(self) -> bool:
        """Whether it still takes requests, is young enough, and depends on no file that has changed."""
        if not self._requests_left:  # all may still be open, and its descriptors would not last for another
            return False
        try:
            self._socket.recv(1)  # it sends nothing more, so this succeeds only at the end of the stream
        except BlockingIOError:
            return time.monotonic() - self._started_at < LIFETIME_SECONDS and _versions(self._files) == self._versions
        except ConnectionError:
            pass
        return False

    def submit(self, directory: str, fds: Sequence[int]) -> None:
        """Queue a request; see `request.Request` for its descriptors. Raises OSError, and then nothing is sent.

        The error is a ConnectionError if the sender has retired or died, and a BlockingIOError if its queue is full.
        """
        socket.send_fds(self._socket, [os.fsencode(directory)], fds)
        self._requests_left -= 1

    def close(self) -> None:
        """Give it no more requests."""
        self._socket.close()


class Senders:
    """Provides the current sender. Only one thread uses this."""

    def __init__(self) -> None:
        self._sources = Sources(*SOURCES)
        self.current: Sender | None = None
        self._failed_at = -math.inf

    def acquire(self) -> Sender | None:
        """Return the sender, after starting one if necessary. Returns None after a failure or an upgrade."""
        if self.current and not self.current.is_usable():
            self.retire()
        if self.current is None and time.monotonic() - self._failed_at >= RETRY_SECONDS:
            try:
                self.current = Sender() if self._sources.are_unchanged() else None
                if not self._sources.are_unchanged():  # the files may have changed during its start
                    self.retire()
            except (OSError, ValueError) as error:
                self.retire()
                self._failed_at = time.monotonic()
                _log.warning("cannot start the sender of HTTP jobs, so each starts its own process", why=str(error))
        return self.current

    def retire(self) -> None:
        """Let the current sender finish its requests, and exit."""
        if self.current:
            self.current.close()
            self.current = None
