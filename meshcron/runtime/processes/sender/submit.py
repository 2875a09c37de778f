"""Passes the request of one execution to the sender, in place of the spawn of its process."""

from __future__ import annotations

import errno
import json
import os
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress

from msgspec import Struct

from meshcron.runtime.processes.barrier import CLAIMS_FD, OPENED_FD, PIPE_FD
from meshcron.runtime.processes.host import syscalls
from meshcron.runtime.processes.host.table import TICK_NS
from meshcron.runtime.processes.launch import Plan
from meshcron.runtime.processes.sender.client import Senders
from meshcron.runtime.processes.spawn import Copier, open_output
from meshcron.runtime.processes.trampoline import SENDER, Submission

ATTEMPTS = 2
"""A sender may retire or die just before it gets a request, or its queue may be full. A new one then gets it."""


class Submitted(Struct, frozen=True):
    """A request that the sender has, or has in its queue."""

    submission: Submission
    control: int
    """A socket that carries a stop to the sender, and the result back. The recipient of this object must close it."""
    wall_us: int
    """The wall-clock time just before the sender could get it."""
    copier: Copier | None


def submit(plan: Plan, directory: str, senders: Senders, wall_clock_us: Callable[[], int]) -> Submitted | None:
    """Pass a request to the sender. Returns None if there can be no sender, so that the job needs its own process.

    Raises OSError, in which case nothing is sent.
    """
    if senders.acquire() is None:
        return None
    with ExitStack() as stack:
        job = syscalls.memory_file_with("request", _encode_job(plan))
        stack.callback(os.close, job)
        status = os.open(f"{directory}/status", os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        stack.callback(os.close, status)
        ours, theirs = map(stack.enter_context, socket.socketpair())
        output, copier = open_output(plan, directory)
        stack.callback(os.close, output)
        fds = [job, output, status, theirs.fileno()]
        if plan.barrier_fds:
            fds += [plan.barrier_fds[number] for number in (PIPE_FD, CLAIMS_FD, OPENED_FD)]
        wall_us = wall_clock_us()
        submission = _enqueue(senders, directory, status, fds)
        return Submitted(submission, ours.detach(), wall_us, copier)


def _enqueue(senders: Senders, directory: str, status: int, fds: Sequence[int]) -> Submission:
    """Note the sender in the status file, for the agent's next start, and then put the request into its queue."""
    execution_id = directory.rpartition("/")[2]
    for _ in range(ATTEMPTS):
        sender = senders.current or senders.acquire()
        if sender is None:
            break
        start = _boot_ticks()
        with suppress(OSError):  # a full disk must not prevent the request
            os.write(status, f"{SENDER} {execution_id} {sender.pid} {start}\n".encode())
        try:
            sender.submit(directory, fds)
        except ConnectionError, BlockingIOError:
            senders.retire()
        else:
            return Submission(sender.pid, start)
    raise OSError(errno.ECHILD, "the sender of HTTP jobs has exited, and no new one could be started")


def _boot_ticks() -> int:
    """Return the time in the unit of a process's start."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // TICK_NS


def _encode_job(plan: Plan) -> bytes:
    """Encode what `request.Request` reads. With `fail_on_output`, the copier masks the secrets."""
    masked = () if plan.fail_on_output else plan.secrets.masked
    job = {
        "config": plan.payload.decode(errors="surrogateescape"),
        "env": plan.env,
        "masked": [value.hex() for value in masked],
        "deadline_boot_us": plan.deadline_boot_us,
    }
    return json.dumps(job).encode()
