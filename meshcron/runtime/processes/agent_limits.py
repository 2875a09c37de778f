"""The agent may open more files than its jobs, and goes before them. Jobs get what the agent was started with.

Open files: the usual soft limit of 1024 is for programs that wait with select(2), which fails beyond it, and for those
that close every descriptor up to the limit: a job may be one. The agent needs more: two for each process, one for each
connection.

Processor time: a burst of jobs must not keep the agent's heartbeats from leaving. The kernel shares the processors
first between sessions (sched(7), autogroup), then between the threads of a session by their niceness. Each job has a
session of its own, so a hundred jobs would leave the agent a hundredth part. Both values are raised where the agent may
do so: as root, or with LimitNICE.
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
"""By how much the agent's niceness is better than that of its jobs: it gets three times the share of one of them."""

NICE_MIN = -20

_JOB_NICE = os.getpriority(os.PRIO_PROCESS, 0)
"""What the agent was started with."""


def raise_limit(wanted: int = OPEN_FILES_WANTED) -> int:
    """Raise this process's soft limit to `wanted` or as near as it may; returns what it was. Never lowers it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    reachable = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    if soft != resource.RLIM_INFINITY and soft < reachable:
        resource.setrlimit(resource.RLIMIT_NOFILE, (reachable, hard))
    return soft


def fill_standard() -> None:
    """Give /dev/null to what is closed of standard input, output and error. The next file opened would be one of them:
    lines of the log would go into it."""
    while (fd := os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)) <= STANDARD_FD_MAX:
        pass
    os.close(fd)


def share(parts: int, most: int) -> int:
    """One of so many parts of what this process may still open, at least 1 and at most `most`."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    free = most * parts if soft == resource.RLIM_INFINITY else soft - len(os.listdir("/proc/self/fd"))  # noqa: PTH208 - names only
    return max(1, min(most, free // parts))


def lowering(soft: int) -> str:
    """The shell's words that give a job this soft limit."""
    return f"ulimit -S -n {'unlimited' if soft == resource.RLIM_INFINITY else soft}; "


def go_before_jobs() -> None:
    """Raise all threads that the agent has. Those that start later inherit it."""
    nice = max(NICE_MIN, _JOB_NICE - STEPS)
    with suppress(OSError):  # not allowed: the agent runs with what it has
        for thread in os.listdir("/proc/self/task"):  # noqa: PTH208 - names only
            os.setpriority(os.PRIO_PROCESS, int(thread), nice)
        if os.getsid(0) == os.getpid():  # a service; the session of a terminal is not the agent's
            Path("/proc/self/autogroup").write_text(str(nice))


def be_as_jobs() -> None:
    """Give the calling thread, and the processes that it starts, the niceness of jobs."""
    with suppress(OSError):  # somebody has made the agent nicer meanwhile: so are its jobs
        os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), _JOB_NICE)
