"""Raises the agent's open-file limit and CPU priority. Jobs keep the values that the agent was started with.

Open files: the agent needs two for each job process and one for each connection, so the usual soft limit of 1024 is too
low. Jobs keep the low limit because some programs rely on it: select(2) fails above it, and some programs close every
descriptor up to the limit.

CPU time: a burst of jobs must not delay the agent's heartbeats. The kernel divides CPU time first between Unix sessions
(sched(7), autogroup), then between the threads of a session by their niceness. Each job has its own session, so a
hundred jobs would leave the agent one percent. The agent therefore raises the priority of its session and of its
threads, if it is permitted to: as root, or with LimitNICE.
"""

from __future__ import annotations

import errno
import os
import resource
import threading
from contextlib import suppress
from pathlib import Path

OPEN_FILES_WANTED = 65_536
"""The agent's target limit on open files: enough for 10,000 job processes, their outputs, and twice as many
connections."""

SHORTAGE_ERRORS = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})
"""The errors of a temporary resource shortage, after which an operation is retried. Other errors are permanent."""

STANDARD_FD_MAX = 2
"""The highest standard file descriptor, that of standard error."""

STEPS = 5
"""How far the agent's niceness is below that of its jobs. This gives it three times the CPU share of one job."""

VOTER_STEPS = 15
"""How far the niceness of a large cluster's voter is below that of its jobs. It reads every member's heartbeats."""

NICE_MIN = -20

_JOB_NICE = os.getpriority(os.PRIO_PROCESS, 0)
"""The niceness that the agent was started with."""

_job_threads: set[int] = set()
"""The threads that start jobs. They keep _JOB_NICE."""

_job_threads_lock = threading.Lock()


def raise_limit(wanted: int = OPEN_FILES_WANTED) -> int:
    """Raise this process's soft limit on open files to `wanted`, or as far as permitted, and return the previous limit.

    Never lowers it.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    reachable = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    if soft != resource.RLIM_INFINITY and soft < reachable:
        resource.setrlimit(resource.RLIMIT_NOFILE, (reachable, hard))
    return soft


def open_standard_streams() -> None:
    """Open /dev/null as standard input, output or error if they are closed.

    Otherwise the next opened file would get that descriptor, and log lines would go into it.
    """
    while (fd := os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)) <= STANDARD_FD_MAX:
        pass
    os.close(fd)


def share(parts: int, most: int) -> int:
    """Return the number of free file descriptors divided by `parts`, clamped to the range 1 to `most`."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    free = most * parts if soft == resource.RLIM_INFINITY else soft - len(os.listdir("/proc/self/fd"))  # noqa: PTH208 - names only
    return max(1, min(most, free // parts))


def lowering(soft: int) -> str:
    """Return the shell command that sets a job's soft limit on open files."""
    return f"ulimit -S -n {'unlimited' if soft == resource.RLIM_INFINITY else soft}; "


def raise_priority(steps: int = STEPS) -> None:
    """Put the niceness of the agent's threads `steps` below that of its jobs. Later threads inherit it."""
    nice = max(NICE_MIN, _JOB_NICE - steps)
    with _job_threads_lock, suppress(OSError):  # not permitted: keep the current priority
        for thread in set(map(int, os.listdir("/proc/self/task"))) - _job_threads:  # noqa: PTH208 - names only
            with suppress(ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, thread, nice)
        if os.getsid(0) == os.getpid():  # only for a service; a terminal's session is shared
            Path("/proc/self/autogroup").write_text(str(nice))


def use_job_priority() -> None:
    """Give the calling thread the niceness that jobs should have. The processes that it starts inherit that
    niceness."""
    with _job_threads_lock, suppress(OSError):  # the agent was reniced; its jobs inherit that niceness
        _job_threads.add(threading.get_native_id())
        os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), _JOB_NICE)
