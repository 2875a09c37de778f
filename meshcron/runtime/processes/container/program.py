"""The program that the trampoline runs for a job with `container`. It outlives the agent, as any job does.

It looks up the container, runs the engine's client, records the command's process (inside.py), and forwards TERM to the
job's processes. The agent sends KILL. The job's variables are in the env file on descriptor 3, which only the client
reads. With `pipe_to`, it also runs the command on the host (host_side.py).
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from meshcron.domain.constants import ENGINE_START_ERRORS, GRACE_US, LEFT_RUNNING, SECOND_US
from meshcron.domain.container_signals import NOT_ON_HOST, NOT_ROOT, SIGNALS_DENIED, how_to_stop
from meshcron.runtime.containers import engine
from meshcron.runtime.processes.container.host_pids import Docker, Podman
from meshcron.runtime.processes.container.host_side import (
    CHUNK_BYTES,
    POLL_SECONDS,
    TAIL_BYTES_MAX,
    HostCommand,
    HostSide,
)
from meshcron.runtime.processes.container.inside import Inside, namespace_of
from meshcron.runtime.processes.host.syscalls import user_namespace_owner
from meshcron.runtime.processes.host.table import ProcessStat, Table, has_exited, process_stat, signal_process
from meshcron.runtime.processes.trampoline import JOB_SCRIPT_FD, SHELL

CANNOT_START = 126
"""The exit code if nothing was started. As from a shell, it is not a verdict of an `only_if` check."""

POLL_SECONDS_MIN, POLL_SECONDS_MAX = 0.02, 1.0
"""The interval at which the command's PID is requested. It grows, in case the engine hangs."""

EARLY_SECONDS = 2.0
"""How long the command may outlive a `pipe_to` that has succeeded. A reader of an archive may exit at its last byte."""

STOP_SECONDS = 2.0
"""How long an engine may take to notice that a container has stopped, after the kernel has killed its commands."""

KILLED = frozenset({128 + signal.SIGKILL, 128 + signal.SIGTERM, 255})
"""The exit codes of a command whose container stops. Podman uses 255."""

CLIENT_ERRORS = frozenset({1, 125, 255})
"""The exit codes that the clients also use for their own errors."""


class Request(msgspec.Struct, frozen=True):
    """The argument of the program. Every user can read it, so it has no variables."""

    directory: str
    container: str
    options: list[str]
    command: list[str]
    must_stop: bool
    host: HostCommand | None = None
    success_codes: tuple[int, ...] = (0,)


class _Refused(Exception):
    """The command is not started. The message has the reason and the remedy."""


class _Execution:
    def __init__(self, request: Request, container: engine.Container) -> None:
        self._request = request
        self._name = request.container
        self._user = [option for option in request.options if option.startswith("--user=")]
        self._container = container
        self._inside = Inside(Path(request.directory).name)
        self._got_term = False
        self._client: subprocess.Popen[bytes]
        self._host: HostSide | None = None
        self._cleanup = ExitStack()

    def run(self) -> int:
        """Run the command, and return the run's exit code. Raises _Refused or OSError if it was not started."""
        with self._cleanup:
            self._begin()
            is_abandoned = self._host is not None and self._outlives(self._host)
            if self._host and is_abandoned:
                self._stop(self._host)
            code = self._client.wait()
            if code >= 0 and self._inside.unstoppable:  # the client has seen the end of the command
                self._record(replace(self._inside, unstoppable=""))
            code = code if code >= 0 else 128 - code
            if self._got_term:  # it need not come from the agent, and the command may have handled it
                return self._fail("pipe_to was killed after a SIGTERM", code) if self._host else code
            if self._host and self._shows_start_error(self._host, code):
                return self._fail(f"the engine cannot start the command in {self._name} (see the output)", code)
            return self._host_result(self._host) if self._host and is_abandoned else self._result(code)

    def _begin(self) -> None:
        is_podman = Path(self._container.engine).name == "podman"
        with closing(Podman(self._container) if is_podman else Docker(self._container)) as pids:
            obstacle = self._obstacle(pids)
            self._start(pids.detach_keys, obstacle)
            with suppress(OSError):  # the record says that the process was not found
                if not obstacle and (command := self._find(pids)):
                    namespace = namespace_of(self._container.pid)
                    self._record(replace(self._inside, unstoppable="", command=command, namespace=namespace))
        signal.signal(signal.SIGTERM, self._terminate)
        if self._got_term:
            self._terminate()

    def _outlives(self, host: HostSide) -> bool:
        """Wait until either side exits. Returns whether the container's command goes on without a reader."""
        while host.code is None and self._client.poll() is None:
            # Soon after a command has exited, dockerd drops its unread output, and still reports a success.
            command = self._inside.command
            is_running = command is not None and not has_exited(command.pid, command.start)
            host.relay(CHUNK_BYTES if is_running else TAIL_BYTES_MAX)
        if host.code == 0:
            _discard_until(host, lambda: host.has_left_input or self._client.poll() is not None, EARLY_SECONDS)
        return self._client.poll() is None

    def _stop(self, host: HostSide) -> None:
        """End the container's command, whose output nobody reads. It would block, and keep its locks."""

        def is_over() -> bool:
            return self._client.poll() is not None and not self._inside.processes(Table.taken())

        host.has_left_input = True
        if not self._got_term:
            self._signal(signal.SIGTERM)
        if not _discard_until(host, is_over, GRACE_US / SECOND_US):
            self._signal(signal.SIGKILL)
            _discard_until(host, is_over, STOP_SECONDS)
            self._client.kill()

    def _shows_start_error(self, host: HostSide, code: int) -> bool:
        """Copy the error to the run's output if the command was never started. Returns whether there is one.

        dockerd sends that error as standard output, in one line that ends with CRLF. Other output may be a secret.
        """
        if self._inside.command or code not in ENGINE_START_ERRORS:
            return False
        line, end, rest = host.short_output().partition(b"\r\n")
        if not end or rest:
            return False
        sys.stderr.buffer.write(line + b"\n")
        sys.stderr.flush()
        return True

    def _result(self, code: int) -> int:
        """Return the run's exit code, once the client has exited with `code`."""
        command, name = self._inside.command, self._name
        if command and not has_exited(command.pid, command.start):
            why = f"the connection to the container engine ended before the command in {name}, so its result is unknown"
            self._inside = replace(self._inside, is_unknown=True)
            code = self._fail(why, code)
            if self._host:
                self._host.kill()
                self._stop(self._host)
            return code
        may_be_refused = command is None and code in CLIENT_ERRORS
        if (code in KILLED or may_be_refused) and self._has_stopped(STOP_SECONDS if code in KILLED else 0):
            return self._fail(f"container {name} was stopped", CANNOT_START if may_be_refused else code)
        if may_be_refused and self._is_refused(code):
            as_user = " as this user" if self._user else ""
            return self._fail(f"the engine cannot start a command in {name}{as_user} (see the output)", CANNOT_START)
        if code in self._request.success_codes and self._host is None:
            return code
        if code in self._request.success_codes and self._host and self._client.returncode >= 0:
            self._host.finish()
            return self._host_result(self._host) or code
        return self._fail(f"exit code {code} in container {name}; pipe_to was killed", code) if self._host else code

    def _host_result(self, host: HostSide) -> int:
        """Return 0 if `pipe_to` has read everything and has succeeded."""
        if host.code:
            return self._fail(f"pipe_to failed on the host with exit code {host.code}", host.code)
        return self._fail("pipe_to exited on the host before the end of its input", 1) if host.has_left_input else 0

    def _fail(self, why: str, code: int) -> int:
        """Record the reason of a failure. Returns `code`, or another one if the job takes that for a success."""
        self._record(replace(self._inside, why=why))
        return next(
            (exit_code for exit_code in (code, *range(1, 256)) if exit_code not in self._request.success_codes), code
        )

    def _has_stopped(self, seconds: float) -> bool:
        """Whether the container stops within `seconds`, or was restarted."""
        until = time.monotonic() + seconds
        while True:
            listing = engine.running()
            if not any(
                (container.id, container.pid) == (self._container.id, self._container.pid)
                for container in listing.containers
            ):
                return not listing.errors
            if time.monotonic() >= until:
                return False
            time.sleep(STOP_SECONDS / 8)

    def _is_refused(self, code: int) -> bool:
        """Whether the client exits with `code` for any command. For one that cannot be executed it would use 126.

        Without a user, that is tried only if the code would otherwise count as a success.
        """
        if not (self._user or code in self._request.success_codes):
            return False
        probe = [self._container.engine, "exec", *self._user, self._container.id, os.devnull]
        with suppress(OSError, subprocess.TimeoutExpired):
            done = subprocess.run(
                probe, stdin=subprocess.DEVNULL, capture_output=True, timeout=engine.SECONDS_MAX, check=False
            )
            return done.returncode == code
        return code in self._request.success_codes

    def _obstacle(self, pids: Podman | Docker) -> str:
        """Why the command's processes cannot be signalled, or ""."""
        if obstacle := why_unreachable(self._container):
            return obstacle
        try:
            pids.prepare()
        except OSError as error:
            return f"the agent cannot get the process ID from the engine: {error}"
        return ""

    def _start(self, detach_keys: str, obstacle: str) -> None:
        request, container = self._request, self._container
        if obstacle and request.must_stop:
            raise _Refused(
                f"a timeout, a lock and concurrency replace need an agent that can stop processes in {container.name}, "
                f"but {obstacle} ({how_to_stop(obstacle)}, or remove these options)"
            )
        why = obstacle or "the agent has not found its process"
        self._inside = replace(self._inside, unstoppable=f"{LEFT_RUNNING} {container.name}: {why}")
        signal.signal(signal.SIGTERM, self._defer_term)
        self._inside.write(request.directory)
        options = [f"--env-file=/proc/self/fd/{JOB_SCRIPT_FD}", f"--detach-keys={detach_keys}", *request.options]
        if request.host:
            self._host = self._cleanup.enter_context(closing(HostSide(request.host)))
        # In its own process group the client gets no TERM, and so relays the output and the exit code to the end.
        self._client = subprocess.Popen(
            [container.engine, "exec", *options, container.id, *request.command],
            stdout=self._host.writing if self._host else None,
            pass_fds=[JOB_SCRIPT_FD],
            process_group=0,
        )

    def _find(self, pids: Podman | Docker) -> ProcessStat | None:
        """Wait for the command's process. Returns None if it has exited or is not visible. Raises OSError."""
        seconds = POLL_SECONDS_MIN
        while not (pid := pids.pid()):
            if self._host:  # the command may have exited already, and its client then waits for a reader
                self._host.relay(TAIL_BYTES_MAX)
            with suppress(subprocess.TimeoutExpired):
                self._client.wait(seconds)
                return None
            seconds = min(seconds * 1.2, POLL_SECONDS_MAX)
        command, first = process_stat(pid), process_stat(self._container.pid)
        # A runtime that isolates the container in a virtual machine reports the PID of that machine.
        return command if command and first and command.session != first.session else None

    def _defer_term(self, *_: object) -> None:
        self._got_term = True

    def _terminate(self, *_: object) -> None:
        self._got_term = True
        if self._host:
            self._host.kill()
        self._signal(signal.SIGTERM)

    def _signal(self, first: int) -> None:
        if self._inside.command is None:
            self._client.kill()
            return
        self._record(replace(self._inside, known=self._inside.processes(Table.taken())))
        for number in (first, signal.SIGCONT):
            for stat in self._inside.known:
                signal_process(stat, number)

    def _record(self, inside: Inside) -> None:
        self._inside = inside
        with suppress(OSError):  # a full disk must not end the job
            inside.write(self._request.directory)


def _discard_until(host: HostSide, is_done: Callable[[], bool], seconds: float) -> bool:
    """Discard the input of a `pipe_to` that has exited, until a condition holds. Returns False after `seconds`."""
    until = time.monotonic() + seconds
    while not is_done():
        if time.monotonic() >= until:
            return False
        host.discard(POLL_SECONDS)
    return True


def why_unreachable(container: engine.Container) -> str:
    """Why this process cannot see or signal the processes of a container, or "".

    A user can signal all processes of the user's own rootless containers, whatever their UID (user_namespaces(7)).
    """
    if os.geteuid() not in {0, user_namespace_owner(container.pid)}:
        return NOT_ROOT
    with suppress(OSError):
        # In another PID namespace, the number belongs to an unrelated process.
        traces = b"".join(Path(f"/proc/{container.pid}/{name}").read_bytes() for name in ("cgroup", "mountinfo"))
        if container.id.encode() in traces:
            try:
                os.kill(container.pid, 0)
            except PermissionError:  # as from a container with Docker's AppArmor profile to a privileged one
                return SIGNALS_DENIED
            if namespace_of(container.pid) not in {"", namespace_of(os.getpid())}:
                return ""
    return NOT_ON_HOST


def _container(name: str) -> engine.Container:
    listing = engine.running()
    found = engine.matching(listing.containers, name)
    if len(found) > 1:
        names = ", ".join(f"{container.name} ({Path(container.engine).name})" for container in found)
        raise _Refused(f"several containers match {name!r}: {names} (use a name that only one of them has)")
    if not found:
        remedy = "; ".join(listing.errors) or "start it, or correct the name"
        raise _Refused(f"no container {name!r} is running on this machine ({remedy})")
    return found[0]


def _lacks_shell(container: engine.Container) -> bool:
    root = f"/proc/{container.pid}/root"
    return not why_unreachable(container) and not os.path.lexists(root + SHELL)


def main() -> None:
    """The last argument is the Request as JSON."""
    request = msgspec.json.decode(sys.argv[-1], type=Request)
    try:
        container = _container(request.container)
        code = _Execution(request, container).run()
    except (_Refused, OSError) as error:
        with suppress(OSError):
            Inside(Path(request.directory).name, why=str(error)).write(request.directory)
        sys.stderr.write(f"meshcron: {error}\n")
        sys.exit(CANNOT_START)
    if code in {126, 127} and request.command[0] == SHELL and _lacks_shell(container):
        sys.stderr.write(f"meshcron: the container has no {SHELL}; use --no-shell\n")
    sys.exit(code)
