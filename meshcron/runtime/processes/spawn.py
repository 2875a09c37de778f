"""Starts a job's process with a single posix_spawn, without forking the agent."""

from __future__ import annotations

import fcntl
import os
import sys
from contextlib import suppress

import structlog

from meshcron.runtime.processes import mask_output
from meshcron.runtime.processes.barrier import STATUS_FD
from meshcron.runtime.processes.host import syscalls
from meshcron.runtime.processes.host.libc_spawn import FileActions, posix_spawn
from meshcron.runtime.processes.launch import Plan
from meshcron.runtime.processes.mask_output import VALUES_FD
from meshcron.runtime.processes.search import verdict
from meshcron.runtime.processes.trampoline import JOB_SCRIPT_FD

_log = structlog.get_logger(__name__)


def become_subreaper() -> None:
    """Make orphaned descendants become the agent's children, so that it can find and reap them (prctl(2)).

    An emulator or a sandbox may refuse that. Process 1 then inherits them, and the agent looks for them there too.
    """
    try:
        syscalls.set_child_subreaper()
    except OSError as error:
        why = f"PR_SET_CHILD_SUBREAPER: {error.strerror}"
        _log.warning("cannot become the parent of orphaned processes; a timeout or a kill may miss some", why=why)


def guard_descriptors() -> None:
    """Ensure that a spawned process inherits only the intended file descriptors.

    Inherited descriptors above 2 are marked close-on-exec. Descriptors 0 to JOB_SCRIPT_FD are kept occupied, so that no
    file opened for a spawn gets one of these numbers and is then overwritten.
    """
    for name in os.listdir("/proc/self/fd"):  # noqa: PTH208 - names only, no paths
        if int(name) > 2:
            with suppress(OSError):  # the descriptor of listdir is closed by now
                os.set_inheritable(int(name), False)
    while (fd := os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)) <= JOB_SCRIPT_FD:
        pass
    os.close(fd)


def spawn(plan: Plan, directory: str) -> int:
    """Start a job's wrapper shell in a new Unix session, and return its PID.

    `directory` holds the job's output and status files. Blocks until the exec, while other threads keep running. Raises
    OSError if the start failed, in which case nothing ran.
    """
    payload = _memory_file("payload", plan.payload) if plan.payload else -1
    script = masked = -1
    try:
        masked = _masked(plan, directory) if plan.secrets.masked or plan.fail_on_output else -1
        script = _memory_file("job", plan.script) if plan.script else -1
        with FileActions() as actions:
            if plan.payload:
                actions.dup2(payload, 0)
            else:
                actions.open(0, os.devnull, os.O_RDONLY, 0)
            if masked >= 0:
                actions.dup2(masked, 1)
            else:
                actions.open(1, f"{directory}/output", os.O_WRONLY | os.O_APPEND, 0)
            actions.open(2, f"{directory}/status", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
            if plan.script:
                actions.dup2(script, JOB_SCRIPT_FD)
            for number, fd in plan.barrier_fds.items():
                actions.dup2(fd, number)
            if plan.barrier_fds:
                actions.dup2(2, STATUS_FD)
            environment = (f"{name}={value}" for name, value in plan.env.items())
            return posix_spawn(plan.argv, environment, actions)
    finally:
        for fd in (payload, script, masked):
            if fd >= 0:
                os.close(fd)


def _masked(plan: Plan, directory: str) -> int:
    """Start the process that masks and searches the output, and return the descriptor that the job writes to.

    That process holds a lock on the file until it has written everything (`OutputFile.is_being_masked`). Raises
    OSError.
    """
    reading, writing = os.pipe2(os.O_CLOEXEC)
    file = values = result = -1
    try:
        file = os.open(f"{directory}/output", os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        values = _memory_file("masked", "\n".join(value.hex() for value in plan.secrets.masked).encode())
        if plan.gid is not None:  # so that the job may open /dev/stdout
            os.fchown(writing, plan.uid, plan.gid)
        if plan.fail_on_output:
            argv, result = verdict.command(directory, plan.fail_on_output), verdict.create(directory)
        else:
            argv, result = [sys.executable, "-I", "-S", mask_output.__file__], os.open(os.devnull, os.O_WRONLY)
        with FileActions() as actions:
            actions.dup2(reading, 0)
            actions.dup2(file, 1)
            actions.dup2(result, 2)
            actions.dup2(values, VALUES_FD)
            posix_spawn(argv, (), actions)
    except OSError:
        os.close(writing)
        raise
    finally:
        for fd in (reading, file, values, result):
            if fd >= 0:
                os.close(fd)
    return writing


def _memory_file(name: str, data: bytes) -> int:
    """Create an anonymous in-memory file with `data`, positioned at its start.

    The data may be secret, so no disk is used.
    """
    fd = syscalls.memory_file(name)
    try:
        with os.fdopen(fd, "wb", closefd=False) as file:
            file.write(data)
        os.lseek(fd, 0, os.SEEK_SET)
    except OSError:
        os.close(fd)
        raise
    return fd
