"""A *sender*: the fork of the server that sends the request of one job. offer.py has the shell's side."""

import os
import resource
import signal
import ssl
import sys
import traceback
from typing import NamedTuple

from meshcron.runtime.processes import http_request
from meshcron.runtime.processes.forks import lifeline


class Descriptors(NamedTuple):
    """What the agent passes to the server for one job."""

    environment: int
    """A file with the job's variables, separated by NUL."""
    payload: int
    output: int
    shell: int
    """A socket to the job's shell."""
    lifeline: int
    """Only the job's shell and its trampoline hold the other end."""
    report: int
    """A file for the sender's CPU time in seconds and its peak memory in KiB."""


def send(job: Descriptors, system_tls: ssl.SSLContext) -> None:
    """Send the request when the job's shell asks for that, and return the exit code to the shell. Raises OSError."""
    os.environ.clear()
    with os.fdopen(job.environment, "rb") as file:
        for entry in file.read().split(b"\0"):
            name, _, value = entry.partition(b"=")
            os.environb[name] = value
    for number, fd in enumerate((job.payload, job.output, job.output)):
        os.dup2(fd, number)
    lifeline.arm(job.lifeline, os.getpid())
    if not os.read(job.shell, 1) or not lifeline.is_held(job.lifeline):  # it was cancelled or killed
        return
    os.write(job.shell, b"taken\n")  # from here on, the shell never falls back
    signal.signal(signal.SIGTERM, lambda *_: _terminate(job.shell))
    try:
        code = http_request.main((), system_tls)
    except Exception:  # noqa: BLE001 - as the interpreter would do
        traceback.print_exc()
        sys.stdout.flush()
        code = 1
    for fd in (1, 2, job.output):  # so that the copier can exit
        os.close(fd)
    used = resource.getrusage(resource.RUSAGE_SELF)
    try:
        os.write(job.report, b"%f %d" % (used.ru_utime + used.ru_stime, used.ru_maxrss))
    finally:
        os.write(job.shell, b"%d\n" % code)


def _terminate(shell: int) -> None:
    """Pass TERM on. A shutdown may reach the sender first, and the run must still count as interrupted."""
    try:
        os.write(shell, b"TERM\n")
    finally:
        os._exit(1)
