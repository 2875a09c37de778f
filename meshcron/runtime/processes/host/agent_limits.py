"""Raises the agent's open-file limit and CPU priority. Jobs keep the values that the agent was started with.

Open files: the usual soft limit of 1024 protects programs that use select(2), which fails above it, and programs that
close every descriptor up to the limit. A job may be such a program. The agent needs more: two for each process, one for
each connection.

CPU time: a burst of jobs must not delay the agent's heartbeats. The kernel shares the processors first between sessions
(sched(7), autogroup), then between the threads of a session by their niceness. Each job has its own session, so a
hundred jobs would leave the agent one percent. The agent raises both priorities if it may: as root, or with LimitNICE.
"""

from __future__ import annotations

import os
import resource
import threading
from contextlib import suppress
from pathlib import Path

OPEN_FILES_WANTED = 65_536
"""For the 10,000 processes that `slots` may allow, their outputs, and twice as many connections."""

STANDARD_FD_MAX = 2
"""Standard error; see stdin(3)."""

STEPS = 5
"""How far the agent's niceness is below that of its jobs. This gives it three times the CPU share of one job."""

NICE_MIN = -20

_JOB_NICE = os.getpriority(os.PRIO_PROCESS, 0)
"""The niceness that the agent was started with."""


def raise_limit(wanted: int = OPEN_FILES_WANTED) -> int:
    """Raise this process's soft limit to `wanted` or as near as it may; returns what it was. Never lowers it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    reachable = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    if soft != resource.RLIM_INFINITY and soft < reachable:
        resource.setrlimit(resource.RLIMIT_NOFILE, (reachable, hard))
    return soft


def fill_standard() -> None:
    """Open /dev/null as standard input, output or error if they are closed.

    Otherwise the next opened file would get that descriptor, and log lines would go into it.
    """
    while (fd := os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)) <= STANDARD_FD_MAX:
        pass
    os.close(fd)


def share(parts: int, most: int) -> int:
    """The number of free file descriptors divided by `parts`, at least 1 and at most `most`."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    free = most * parts if soft == resource.RLIM_INFINITY else soft - len(os.listdir("/proc/self/fd"))  # noqa: PTH208 - names only
    return max(1, min(most, free // parts))


def lowering(soft: int) -> str:
    """The shell command that gives a job this soft limit."""
    return f"ulimit -S -n {'unlimited' if soft == resource.RLIM_INFINITY else soft}; "


def go_before_jobs() -> None:
    """Raise the CPU priority of all threads of the agent. Later threads inherit it."""
    nice = max(NICE_MIN, _JOB_NICE - STEPS)
    with suppress(OSError):  # not allowed: the agent runs with what it has
        for thread in os.listdir("/proc/self/task"):  # noqa: PTH208 - names only
            os.setpriority(os.PRIO_PROCESS, int(thread), nice)
        if os.getsid(0) == os.getpid():  # a service; the session of a terminal is not the agent's
            Path("/proc/self/autogroup").write_text(str(nice))


def be_as_jobs() -> None:
    """Give the calling thread, and the processes that it starts, the niceness of jobs."""
    with suppress(OSError):  # somebody has reniced the agent; its jobs inherit that niceness
        os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), _JOB_NICE)
