"""Runs a job's `pipe_to` command on the host. It sees the end of its input only after `finish`.

A guard process holds the writing end of the pipe. If this program dies, the guard kills the command before it lets go.
"""

from __future__ import annotations

import os
import select
import signal
import subprocess
import time
from contextlib import suppress

import msgspec

from meshcron.runtime.processes.host.kill import kill_together
from meshcron.runtime.processes.host.table import process_stat
from meshcron.runtime.processes.trampoline import SHELL

_GUARD = 'trap "" HUP INT TERM; read -r _ || kill -s KILL -- "-$0"'

CHUNK_BYTES = 1 << 20

TAIL_BYTES_MAX = 16 << 20
"""Room for the output that is in transit when the container's command exits. With dockerd, that is about 1.5 MB."""

HEAD_BYTES = 4096
"""Room for an error message of the engine."""

POLL_SECONDS = 0.1


class HostCommand(msgspec.Struct, frozen=True):
    command: str
    env: dict[str, str]
    """Every user can read it, so it has no variable of the job."""
    umask: int


class HostSide:
    """The process of the command, and its standard input. Raises OSError if it cannot be started."""

    def __init__(self, request: HostCommand) -> None:
        self._from_client, self.writing = os.pipe()
        self._reading, self._to_command = os.pipe()
        os.set_blocking(self._to_command, False)
        self._pending = bytearray()
        self._head = b""
        self.has_left_input = False
        """True if the command has exited without reading everything."""
        home = request.env["HOME"]
        self._process = subprocess.Popen(
            [SHELL, "-c", request.command],
            stdin=self._reading,
            env=request.env,
            cwd=home if os.path.isdir(home) else "/",  # noqa: PTH112 - never raises
            umask=request.umask,
            process_group=0,
        )
        self._is_complete = False
        try:
            arguments = [SHELL, "-c", _GUARD, str(self._process.pid)]
            self._guard = subprocess.Popen(
                arguments, bufsize=0, stdin=subprocess.PIPE, stdout=self._to_command, env={}, process_group=0
            )
        except OSError:
            self.kill()
            raise

    @property
    def code(self) -> int | None:
        """The exit code as a shell reports it, or None while the command runs."""
        code = self._process.poll()
        return code if code is None or code >= 0 else 128 - code

    def relay(self, pending_bytes_max: int) -> None:
        """Pass the client's output to the command for one poll interval, and read ahead up to `pending_bytes_max`."""
        until = time.monotonic() + POLL_SECONDS
        while (seconds := until - time.monotonic()) > 0:
            sources = [self._from_client] if len(self._pending) < pending_bytes_max else []
            readable, writable, _ = select.select(sources, [self._to_command] if self._pending else [], [], seconds)
            if readable:
                self._pending += self._read(self._from_client)
            if writable:
                with suppress(BlockingIOError):
                    del self._pending[: os.write(self._to_command, self._pending)]

    def discard(self, seconds: float) -> None:
        """Read for a command that has exited, so that the engine's client does not block. Waits up to `seconds`."""
        readable = select.select([self._from_client, self._reading], [], [], seconds)[0]
        if sum(len(self._read(source)) for source in readable) or self._pending:
            self.has_left_input = True

    def short_output(self) -> bytes:
        """The client's whole output if it is shorter than HEAD_BYTES, or nothing. The client must have exited."""
        if select.select([self._from_client], [], [], 0)[0]:
            self._pending += self._read(self._from_client)
        return self._head if len(self._head) < HEAD_BYTES else b""

    def _read(self, source: int) -> bytes:
        data = os.read(source, CHUNK_BYTES)
        if source == self._from_client:
            self._head += data[: HEAD_BYTES - len(self._head)]
        return data

    def finish(self) -> None:
        """End the input, and wait for the command. The engine's client must have exited."""
        while self._pending or select.select([self._from_client], [], [], 0)[0]:
            if self.code is not None:
                self.kill()  # its descendants must not see the end of an incomplete input
                break
            self.relay(CHUNK_BYTES)
        os.close(self._to_command)
        self._guard.communicate(b"\n")
        self._process.wait()
        self._is_complete = True
        self.discard(0)

    def kill(self) -> None:
        """Kill the command and its descendants. With TERM, the last part of a pipeline could still store its input."""
        if self._is_complete:
            return
        if self._process.returncode is None and (command := process_stat(self._process.pid)):
            kill_together([command])
        with suppress(OSError):
            os.killpg(self._process.pid, signal.SIGKILL)

    def close(self) -> None:
        """Kill the command unless it has finished, and only then the guard."""
        self.kill()
        self._process.wait()
        self._guard.kill()
        self._guard.wait()
