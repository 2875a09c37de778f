"""Ends the running jobs at a shutdown without systemd, before the file systems are unmounted.

This runs outside the agent, which may hang or be stopped. The unit does the same with the processes of its cgroup. Here
the jobs are found by their wrapper shells, so a daemon or a service that a job has started is left to the init system.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from meshcron.runtime.processes.directories import open_prefix
from meshcron.runtime.processes.host.kill import kill_together
from meshcron.runtime.processes.host.table import ProcessStat, Table, has_default_action, signal_process
from meshcron.runtime.shutdown import MACHINE_STOPS

CLEANUP_SECONDS = 20.0
"""How long jobs may clean up, as with `TimeoutStopSec` in conf/meshcron.service."""

POLL_SECONDS = 0.1


def notify_agent(pid: int) -> bool:
    """Make an agent start no more jobs, and stay only to report the others. Returns False if it cannot do that yet."""
    if not pid or has_default_action(pid, MACHINE_STOPS):
        return False
    with suppress(ProcessLookupError):
        os.kill(pid, MACHINE_STOPS)
    return True


def end_jobs(directories: Iterable[Path]) -> None:
    """Send TERM to the jobs whose files are below one of `directories`, wait for them, and kill what is left."""
    table = Table.taken()
    pids = [pid for directory in directories for pid in table.trampolines(open_prefix(directory)).values()]
    shells = frozenset(filter(None, map(table.get, pids)))
    running = _running(table, shells, shells)
    _terminate(shells, running)
    deadline = time.monotonic() + CLEANUP_SECONDS
    while running and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
        running = _running(Table.taken(), shells, running)
    wrappers = {shell.pid for shell in shells}
    kill_together([stat for stat in running if stat.pid not in wrappers])  # those have yet to write the exit status


def _running(table: Table, shells: frozenset[ProcessStat], known: frozenset[ProcessStat]) -> frozenset[ProcessStat]:
    """Return the processes that are `known` or in the session of a wrapper shell, and their descendants.

    A job that runs the shutdown itself is not waited for.
    """
    found = table.with_descendants(known.union(*(table.in_session(shell.pid) for shell in shells)))
    own_session = os.getsid(0)
    return frozenset(stat for stat in found if stat.session != own_session)


def _terminate(shells: frozenset[ProcessStat], running: frozenset[ProcessStat]) -> None:
    """Send one TERM to each process, and CONT in case it is suspended.

    A whole process group gets it at once, so that no shell goes on to its next command.
    """
    groups = {shell.pid for shell in shells & running}
    for number in (signal.SIGTERM, signal.SIGCONT):
        for group in groups:
            with suppress(ProcessLookupError):
                os.killpg(group, number)
        for stat in sorted(running, key=lambda stat: (stat.start, stat.pid)):  # parents first
            with suppress(ProcessLookupError):
                if os.getpgid(stat.pid) not in groups:
                    signal_process(stat, number)
