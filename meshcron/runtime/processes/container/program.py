"""The program that the trampoline runs for a job with `container`. It outlives the agent, as any job does.

It looks up the container, runs the engine's client, records the command's process (inside.py), and forwards TERM to the
job's processes. The agent sends KILL. The job's variables are in the env file on descriptor 3, which only the client
reads.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from meshcron.domain.constants import LEFT_RUNNING
from meshcron.runtime.containers import engine
from meshcron.runtime.processes.container.host_pids import Docker, Podman
from meshcron.runtime.processes.container.inside import Inside, namespace_of
from meshcron.runtime.processes.host.table import ProcessStat, Table, process_stat, signal_process
from meshcron.runtime.processes.trampoline import JOB_SCRIPT_FD, SHELL

CANNOT_START = 126
"""The exit code if nothing was started. As from a shell, it is not a verdict of an `only_if` check."""

POLL_SECONDS_MIN, POLL_SECONDS_MAX = 0.02, 1.0
"""The interval at which the command's PID is requested. It grows, in case the engine hangs."""


class Request(msgspec.Struct, frozen=True):
    """The argument of the program. Every user can read it, so it has no variables."""

    directory: str
    container: str
    options: list[str]
    command: list[str]
    must_stop: bool


class _Refused(Exception):
    """The command is not started. The message has the reason and the remedy."""


class _Execution:
    def __init__(self, request: Request, container: engine.Container) -> None:
        self._request = request
        self._container = container
        self._inside = Inside(Path(request.directory).name)
        self._got_term = False
        self._client: subprocess.Popen[bytes]

    def run(self) -> int:
        """Run the command, and return its exit code. Raises _Refused or OSError if it was not started."""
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
        code = self._client.wait()
        if code >= 0 and self._inside.unstoppable:  # the client has seen the end of the command
            self._record(replace(self._inside, unstoppable=""))
        return code if code >= 0 else 128 - code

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
                f"but {obstacle} (run the agent as root on the container's host, or remove these options)"
            )
        why = obstacle or "the agent has not found its process"
        self._inside = replace(self._inside, unstoppable=f"{LEFT_RUNNING} {container.name}: {why}")
        signal.signal(signal.SIGTERM, self._defer_term)
        self._inside.write(request.directory)
        options = [f"--env-file=/proc/self/fd/{JOB_SCRIPT_FD}", f"--detach-keys={detach_keys}", *request.options]
        # In its own process group the client gets no TERM, and so relays the output and the exit code to the end.
        self._client = subprocess.Popen(
            [container.engine, "exec", *options, container.id, *request.command],
            pass_fds=[JOB_SCRIPT_FD],
            process_group=0,
        )

    def _find(self, pids: Podman | Docker) -> ProcessStat | None:
        """Wait for the command's process. Returns None if it has exited or is not visible. Raises OSError."""
        seconds = POLL_SECONDS_MIN
        while not (pid := pids.pid()):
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
        if self._inside.command is None:
            self._client.kill()
            return
        self._record(replace(self._inside, known=self._inside.processes(Table.taken())))
        for number in (signal.SIGTERM, signal.SIGCONT):
            for stat in self._inside.known:
                signal_process(stat, number)

    def _record(self, inside: Inside) -> None:
        self._inside = inside
        with suppress(OSError):  # a full disk must not end the job
            inside.write(self._request.directory)


def why_unreachable(container: engine.Container) -> str:
    """Why this process cannot see or signal the processes of a container, or ""."""
    if os.geteuid() != 0:
        return "the agent does not run as root"
    with suppress(OSError):
        os.kill(container.pid, 0)
        # In another PID namespace, the number belongs to an unrelated process.
        traces = b"".join(Path(f"/proc/{container.pid}/{name}").read_bytes() for name in ("cgroup", "mountinfo"))
        if container.id.encode() in traces and namespace_of(container.pid) not in {"", namespace_of(os.getpid())}:
            return ""
    return "the agent is itself in a container, or the engine is on another machine"


def _container(name: str) -> engine.Container:
    listing = engine.running()
    found = engine.matching(listing.containers, name)
    if len(found) > 1:
        names = ", ".join(f"{one.name} ({Path(one.engine).name})" for one in found)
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
            Inside(Path(request.directory).name, not_started=str(error)).write(request.directory)
        sys.stderr.write(f"meshcron: {error}\n")
        sys.exit(CANNOT_START)
    if code in {126, 127} and request.command[0] == SHELL and _lacks_shell(container):
        sys.stderr.write(f"meshcron: the container has no {SHELL}; use --no-shell\n")
    sys.exit(code)
