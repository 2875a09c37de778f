"""Offers the request of one http job to the fork server.

The job's command is a shell that asks a sender for the request, and exits as that sender says. Only if their socket
closes without a confirmation does the shell exec the ordinary program, so exactly one of the two sends.
"""

from __future__ import annotations

import fcntl
import os
import re
import socket
import weakref
from collections.abc import Mapping
from contextlib import ExitStack, suppress

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Launch, Usage
from meshcron.runtime.processes.forks.client import ForkServer
from meshcron.runtime.processes.host import syscalls
from meshcron.runtime.processes.host.libc_spawn import FileActions

SENDER_FD, LIFELINE_FD = 8, 9

ASK = (
    f"trap '' PIPE; if echo 2>/dev/null >&{SENDER_FD} && read -r MESHCRON_WAIT 2>/dev/null <&{SENDER_FD}; then "
    f'read -r s 2>/dev/null <&{SENDER_FD} && case $s in 0|1) exit "$s";; TERM) kill $$;; esac; kill -9 $$; exit 1; fi; '
    f'exec "$@" {SENDER_FD}<&- {LIFELINE_FD}<&-'
)
"""The shell's script, whose arguments are the ordinary program. It must have no timeout: a sender could confirm just
after that, and the request would be sent twice."""

_READ_AT_START = re.compile(r"(SSL|OPENSSL|LD_|RES_|RESOLV_|GLIBC_|LC_).*|LANG|LOCALDOMAIN|HOSTALIASES|TMOUT")
"""Variables that a fork would miss, because libraries read them only once. TMOUT is a timeout of bash's `read`."""


def can_fork(launch: Launch, env: Mapping[str, str]) -> bool:
    """Whether a sender would do the same as the ordinary program, for an http job of the agent's own user."""
    if launch.nice or launch.limits.processes or launch.limits.memory_bytes:
        return False
    has_files, needs_shell = 'File":' in launch.payload, "${PWD}" in launch.payload
    return not (has_files or needs_shell or any(map(_READ_AT_START.fullmatch, env)))


class Offer:
    """One job's connection to a sender."""

    def __init__(self, server: ForkServer) -> None:
        self._server = server
        self._report = -1
        self._files = ExitStack()
        weakref.finalize(self, self._files.close)  # for a spawn that fails

    def connect(self, env: Mapping[str, str], payload: bytes, output: int, stack: ExitStack, to: FileActions) -> None:
        """Submit the job, and add its shell's descriptors as the last actions of a spawn. `stack` closes the agent's.

        If descriptors are short, the shell finds no sender.
        """

        def closing(fd: int) -> int:
            stack.callback(os.close, fd)
            return fd

        with suppress(OSError):
            self._report = syscalls.memory_file("usage")
            self._files.callback(os.close, self._report)
            variables = b"\0".join(os.fsencode(f"{name}={value}") for name, value in env.items())
            files = [closing(syscalls.memory_file_with("request", data)) for data in (variables, payload)]
            ours, theirs = (closing(end.detach()) for end in socket.socketpair())
            watched, held = map(closing, os.pipe2(os.O_CLOEXEC))
            for number, fd in ((SENDER_FD, ours), (LIFELINE_FD, held)):
                to.dup2(closing(fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, LIFELINE_FD + 1)), number)
            self._server.submit([*files, output, theirs, watched, self._report])  # see sender.Descriptors

    def with_sender(self, shells: Usage) -> Usage:
        """Add what the sender has used, if one has sent the request, to the usage of the job's shells."""
        with suppress(OSError, ValueError):
            seconds, kib = os.pread(self._report, 64, 0).split()
            return Usage(shells.cpu_us + round(float(seconds) * SECOND_US), int(kib) * 1024)
        return shells

    def close(self) -> None:
        """Release the agent's descriptor."""
        self._files.close()
        self._report = -1
